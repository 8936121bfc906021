"""The second half of the translation: from relations to the steps of a logical plan."""
