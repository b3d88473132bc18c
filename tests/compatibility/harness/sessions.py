"""The check that a program's servers keep their ZooKeeper sessions."""

from .ensemble import Ensemble


class Sessions:
    """The sessions that own the ephemeral znodes with these prefixes, at the time of creation."""

    def __init__(self, ensemble: Ensemble, prefixes: tuple[str, ...], count: int) -> None:
        self._ensemble, self._prefixes = ensemble, prefixes

        def registered() -> dict[str, str] | None:
            owners = self._owners()
            return owners if len(set(owners.values())) == count else None

        self._expected = ensemble.scenario.eventually(f"{count} servers are registered", registered)
        self.timeouts = ensemble.scenario.eventually("they are connected", self._connected)

    def _owners(self) -> dict[str, str]:
        ephemerals = self._ensemble.ephemerals().items()
        return {path: owner for path, owner in ephemerals if path.startswith(self._prefixes)}

    def _connected(self) -> dict[str, int] | None:
        """The timeouts of the expected sessions, if all have a connection."""
        connected, sessions = self._ensemble.connected(), set(self._expected.values())
        return {each: connected[each] for each in sessions} if sessions <= set(connected) else None

    def verify(self, when: str) -> None:
        """Checks that every session has reconnected, with the same timeout and the same znodes."""
        scenario = self._ensemble.scenario

        def settled() -> bool:
            return self._connected() == self.timeouts or self._owners() != self._expected

        scenario.eventually(f"{when}: the sessions reconnect with their timeouts", settled)
        owners = self._owners()
        found = f"{owners} instead of {self._expected}"
        scenario.check(f"{when}: no session is lost", owners == self._expected, found)

    def verify_in_any_role(self, when: str) -> None:
        """Like `verify`, for a program that replaces its znodes after a lost connection."""
        scenario = self._ensemble.scenario
        expected = set(self.timeouts)

        def settled() -> dict[str, str] | None:
            owners = self._owners()
            sessions = set(owners.values())
            reconnected = sessions == expected and self._connected() == self.timeouts
            return owners if reconnected or sessions - expected else None

        owners = scenario.eventually(f"{when}: the sessions reconnect and own znodes", settled)
        found = f"{owners} instead of {self._expected}"
        scenario.check(f"{when}: no session is replaced", set(owners.values()) == expected, found)
        self._expected = owners

    def expire(self, path: str) -> None:
        """Waits until the killed owner of a znode has lost its znodes. All others must remain."""
        dead = self._expected[path]
        del self.timeouts[dead]
        self._ensemble.scenario.eventually(
            f"the session that owned {path} expires", lambda: dead not in self._owners().values()
        )

    def accept_new_roles(self, when: str) -> None:
        """Checks that the surviving sessions, and no others, own znodes, which may have changed."""
        self._expected = self._owners()
        sessions = set(self._expected.values())
        self._ensemble.scenario.check(
            f"{when}: the other sessions survive", sessions == set(self.timeouts), self._expected
        )
