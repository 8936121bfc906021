"""The rules, as pure functions of observed events."""
