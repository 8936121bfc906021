.venv/bin/python -m pytest -q --tb=short "$@" > /tmp/t-a.out 2>&1; grep -aE '^(E  |___|[0-9]+ (passed|failed)|tests.*: in)' /tmp/t-a.out | cut -c1-${W:-240}; date
