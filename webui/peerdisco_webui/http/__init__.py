"""The HTTP layer that REST and the pages share: connections, guards, bodies, conditions."""
