"""The Merkle tree of RFC 6962, section 2.1."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from hashlib import sha256
from itertools import compress, dropwhile
from typing import Final

EMPTY: Final = sha256().digest()


class Tree:
    """A tree to which leaves are appended, and whose root is known at any size."""

    def __init__(self, size: int = 0, frontier: Sequence[bytes] = ()) -> None:
        """Create a tree with `size` leaves. `frontier`: roots of its perfect subtrees, largest first."""
        if len(frontier) != size.bit_count():
            raise ValueError(f"a tree of {size} leaves has {size.bit_count()} perfect subtrees")
        self.size = size
        self._edge = list(frontier)

    def append(self, data: bytes) -> None:
        """Append a leaf."""
        root = sha256(b"\x00" + data).digest()
        size = self.size
        while size & 1:
            root = sha256(b"\x01" + self._edge.pop() + root).digest()
            size >>= 1
        self._edge.append(root)
        self.size += 1

    def root(self) -> bytes:
        """The root of all leaves."""
        return _join(self._edge)

    def earlier(self) -> Iterator[tuple[int, bytes]]:
        """The sizes whose root is still known, including the current one, and these roots."""
        yield 0, EMPTY
        sizes = [1 << bit for bit in reversed(range(self.size.bit_length())) if self.size >> bit & 1]
        for count in range(1, len(sizes) + 1):
            yield sum(sizes[:count]), _join(self._edge[:count])


def includes(size: int, root: bytes, position: int, data: bytes, proof: Sequence[bytes]) -> bool:
    """Whether a proof shows that a tree has this event (RFC 6962, section 2.1.1)."""
    sides = _sibling_sides(position, size)
    if not 1 <= position <= size or len(proof) != len(sides):
        return False
    return _climb(sha256(b"\x00" + data).digest(), proof, sides) == root


def extends(size: int, root: bytes, old_size: int, old_root: bytes, proof: Sequence[bytes]) -> bool:
    """Whether a proof shows that a tree begins with an older one (RFC 6962, section 2.1.2)."""
    if not 1 <= old_size <= size:
        return False
    # The proof starts at the largest subtree that ends with the old tree, unless that is the old tree itself.
    sides = list(dropwhile(bool, _sibling_sides(old_size, size)))
    hashes = proof if any(sides) else [old_root, *proof]
    if len(hashes) != len(sides) + 1:
        return False
    start, *siblings = hashes
    left = list(compress(siblings, sides))
    return _climb(start, left, [True] * len(left)) == old_root and _climb(start, siblings, sides) == root


def _sibling_sides(position: int, size: int) -> list[bool]:
    """For each node on the path from a leaf to the root, whether its sibling is on the left."""
    sides = []
    while size > 1:
        left_size = 1 << ((size - 1).bit_length() - 1)
        sides.append(position > left_size)
        if position > left_size:
            position -= left_size
            size -= left_size
        else:
            size = left_size
    return sides[::-1]


def _climb(node: bytes, siblings: Sequence[bytes], sides: Sequence[bool]) -> bytes:
    for sibling, is_left in zip(siblings, sides, strict=True):
        node = _join([sibling, node] if is_left else [node, sibling])
    return node


def _join(roots: Sequence[bytes]) -> bytes:
    if not roots:
        return EMPTY
    joined = roots[-1]
    for root in roots[-2::-1]:
        joined = sha256(b"\x01" + root + joined).digest()
    return joined
