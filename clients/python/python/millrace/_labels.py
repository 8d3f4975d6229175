"""The labels of a record that was read."""

from typing import Any, overload


def _encoded(name: Any) -> Any:
    return name.encode() if isinstance(name, str) else name


class Labels(dict[bytes, bytes]):
    """Names and values are bytes. As in `send`, a str stands for its UTF-8 encoding."""

    __slots__ = ()

    def __getitem__(self, name: bytes | str) -> bytes:
        return super().__getitem__(_encoded(name))

    def __setitem__(self, name: bytes | str, value: bytes) -> None:
        super().__setitem__(_encoded(name), value)

    def __delitem__(self, name: bytes | str) -> None:
        super().__delitem__(_encoded(name))

    def __contains__(self, name: object) -> bool:
        return super().__contains__(_encoded(name))

    @overload
    def get(self, name: bytes | str, default: None = None, /) -> bytes | None: ...
    @overload
    def get[T](self, name: bytes | str, default: bytes | T, /) -> bytes | T: ...
    def get(self, name: bytes | str, default: object = None, /) -> object:
        return super().get(_encoded(name), default)

    @overload
    def pop(self, name: bytes | str, /) -> bytes: ...
    @overload
    def pop[T](self, name: bytes | str, default: bytes | T, /) -> bytes | T: ...
    def pop(self, name: bytes | str, /, *default: object) -> object:
        return super().pop(_encoded(name), *default)

    def setdefault(self, name: bytes | str, default: bytes, /) -> bytes:
        return super().setdefault(_encoded(name), default)

    def copy(self) -> Labels:
        return Labels(self)
