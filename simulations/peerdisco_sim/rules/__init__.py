"""The rules that checkers apply to observed events. `simulations/RULES.md` lists them all."""
