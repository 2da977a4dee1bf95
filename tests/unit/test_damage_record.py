"""The damage record is bounded, and forgets no finding."""

from heroctl_core import limits
from heroctl_core.backup.findings import build_finding
from heroctl_core.base.codec import pack_canonical, unpack
from heroctl_core.catalogue.backup_records import to_json
from heroctl_core.catalogue.damage import Damage, Finding, parse_damage

BIG = 10**17


def build_segment_finding(revision: int, found_ms: int = BIG) -> Finding:
    name = f"heroctl-{'a' * 12}-r{revision}-after-{revision - 1}-g1-{'x' * 64}-e1-{'b' * 16}.piece"
    return build_finding(name, found_ms, "restore test")


def test_finding_that_is_found_again_stays_as_it_was() -> None:
    first = build_segment_finding(BIG + 1, found_ms=1)
    damage = Damage().add([first]).mark_lost(first, BIG + 9)
    assert damage.add([build_segment_finding(BIG + 1, found_ms=2)]) == damage
    assert damage.findings[0].lost_until == BIG + 9
    assert damage.remove(lambda finding: finding.name == first.name) == Damage()


def test_any_number_of_findings_fits_in_a_record_and_stays_known() -> None:
    found = [build_segment_finding(BIG + number) for number in range(1, 500)]
    damage = Damage().add(found[::2]).add(found[1::2])
    for finding in damage.findings:
        damage = damage.mark_lost(finding, 2 * BIG)
    stored = pack_canonical(to_json(damage))
    assert len(stored) < limits.BACKUP_RECORD_BYTES
    assert parse_damage(unpack(stored)) == damage
    assert all(any(known.includes(finding) for known in damage.findings) for finding in found)
    assert damage.add(found) == damage
