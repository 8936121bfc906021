"""Extracts the code blocks from a page of the manual."""

import re


def blocks(section, language):
    """The code in a section, without what surrounds it."""
    return "\n".join(re.findall(rf"^```{language}\n(.*?)^```", section, re.DOTALL | re.MULTILINE))
