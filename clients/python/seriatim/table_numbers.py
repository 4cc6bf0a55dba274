"""The numbers that a transaction gets at its commit: the total after an add, and the number in the key of an append."""


class PendingNumber:
    """A number that its transaction gets at the commit. Return it from the function of `run`, and read `value` afterwards."""

    __slots__ = ("_value",)

    def __init__(self) -> None:
        self._value: int | None = None

    @property
    def value(self) -> int:
        """The number. Raises `RuntimeError` unless the attempt that has asked for it has committed."""
        if self._value is None:
            raise RuntimeError("the number exists only after the commit: return it from the function, and read it after `run`")
        return self._value

    def __repr__(self) -> str:
        return f"PendingNumber({'not committed' if self._value is None else self._value})"


class NumberedWrite(bytes):
    """An encoded write with its number. As one object, the two keep their order even if several threads write."""

    number: PendingNumber
