"""A module that only `required_modules` names."""


def double(text):
    return text * 2
