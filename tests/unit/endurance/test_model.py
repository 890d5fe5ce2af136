"""The endurance test's model accepts what S3 allows, and nothing else."""

import pytest

from tests.endurance.model import LATE_COMMIT_SECONDS, Content, KeyModel, Mismatch, Piece

OLD, NEW, NEWEST = (Content((Piece(offset, 100, False),)) for offset in (0, 1, 2))


def test_only_the_acknowledged_write_may_be_read() -> None:
    model = KeyModel(OLD)
    model.record_acknowledged(NEW, 0)
    for wrong in (OLD.read(), NEW.read()[:-1], b"", None):
        with pytest.raises(Mismatch):
            model.record_read(wrong, 1, 1)
    model.record_read(NEW.read(), 1, 1)


def test_a_deleted_object_may_not_return_even_if_it_is_empty() -> None:
    model = KeyModel(Content(()))
    model.record_read(b"", 0, 0)
    model.record_acknowledged(None, 0)
    with pytest.raises(Mismatch):
        model.record_read(b"", 1, 1)
    with pytest.raises(Mismatch):
        model.check_listed_size(0, 1)


def test_an_unknown_write_may_apply_late_but_only_once() -> None:
    model = KeyModel(OLD)
    model.record_unknown(NEW, 0)
    model.record_read(OLD.read(), 1, 1)
    model.record_acknowledged(NEWEST, 2)
    model.record_read(NEW.read(), 3, 3)
    with pytest.raises(Mismatch):
        model.record_read(NEWEST.read(), 4, 4)
    model.record_acknowledged(NEWEST, 5)
    with pytest.raises(Mismatch):
        model.record_read(NEW.read(), 6, 6)


def test_an_unknown_write_is_ruled_out_by_a_read_after_its_deadline() -> None:
    late = LATE_COMMIT_SECONDS + 1
    model = KeyModel(OLD)
    model.record_unknown(None, 0)
    model.check_listed_size(None, late)
    model.record_read(OLD.read(), late, late)
    with pytest.raises(Mismatch):
        model.record_read(None, late, late)


def test_an_object_may_expire_but_not_early() -> None:
    model = KeyModel(OLD._replace(expires_at=10))
    with pytest.raises(Mismatch):
        model.record_read(None, 8, 9)
    model.record_read(OLD.read(), 11, 11)
    model.record_read(None, 12, 12)
    with pytest.raises(Mismatch):
        model.record_read(OLD.read(), 13, 13)


def test_ranges_and_listings_are_compared() -> None:
    model = KeyModel(Content(OLD.pieces + NEW.pieces))
    model.check_range(OLD.read()[90:] + NEW.read()[:10], 90, 110, 0)
    model.check_listed_size(200, 0)
    with pytest.raises(Mismatch):
        model.check_range(OLD.read()[:20], 90, 110, 0)
    for wrong in (100, None):
        with pytest.raises(Mismatch):
            model.check_listed_size(wrong, 0)
