"""The damage record is bounded, and forgets no finding."""

from dataclasses import replace

from heroctl_core import limits
from heroctl_core.backup.inventory.findings import build_finding
from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.services.backup_records.backup_records import to_json
from heroctl_core.services.backup_records.damage import Damage, DamageFinding, parse_damage

BIG = 10**17


def build_segment_finding(revision: int, found_ms: int = BIG) -> DamageFinding:
    name = f"heroctl-{'a' * 12}-r{revision}-after-{revision - 1}-g1-{'x' * 64}-e1-{'b' * 16}.piece"
    return build_finding(name, found_ms, "restore test")


def test_finding_that_is_found_again_stays_as_it_was() -> None:
    first = build_segment_finding(BIG + 1, found_ms=1)
    damage = Damage().add([replace(first, lost_until=BIG + 9, lost_ms=(0, 1000))])
    assert damage.add([build_segment_finding(BIG + 1, found_ms=2)]) == damage
    lost = f"revisions {BIG + 1} to {BIG + 8} (1970-01-01T00:00:00Z to 1970-01-01T00:00:01Z)"
    assert damage.findings[0].describe().endswith(f"{lost} are lost for good at this destination")
    assert damage.remove(lambda finding: finding.name == first.name) == Damage()


def test_any_number_of_findings_fits_in_a_record_and_stays_known() -> None:
    found = [build_segment_finding(BIG + number) for number in range(1, 500)]
    damage = Damage().add(found[::2]).add(found[1::2])
    damage = Damage(tuple(replace(f, lost_until=BIG, lost_ms=(BIG, BIG)) for f in damage.findings))
    stored = pack_canonical(to_json(damage))
    assert len(stored) < limits.BACKUP_RECORD_BYTES
    assert parse_damage(unpack(stored)) == damage
    assert all(any(known.includes(finding) for known in damage.findings) for finding in found)
    assert damage.add(found) == damage
