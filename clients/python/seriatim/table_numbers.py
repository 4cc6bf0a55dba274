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

    # The defaults of these would let a function decide on a number that it does not have, or store a placeholder.
    def __bool__(self) -> bool:
        return bool(self.value)

    def __eq__(self, other: object) -> bool:
        return self.value == other

    def __hash__(self) -> int:
        return hash(self.value)

    def __str__(self) -> str:
        return str(self.value)

    def __format__(self, specification: str) -> str:
        return format(self.value, specification)

    def __repr__(self) -> str:
        return f"PendingNumber({'not committed' if self._value is None else self._value})"


class NumberedWrite(bytes):
    """An encoded write with its number. As one object, the two keep their order even if several threads write."""

    number: PendingNumber
