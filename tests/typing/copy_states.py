"""A decision or a report that is based on the wrong state of a backup copy is a type error."""

from heroctl_core.backup.health.lag import compute_recovery_point
from heroctl_core.backup.health.protection import read_confirmed_archives
from heroctl_core.backup.health.safety import read_judged_archives
from heroctl_core.backup.inventory.destination_contents import evaluate_3_2_1_rule
from heroctl_core.backup.naming.ownership import Owner
from heroctl_core.backup.pruning.retention import RetentionFacts
from heroctl_core.services.backup_records.backup_store import Backups
from heroctl_core.services.backup_records.copy_states import find_good_locations


def use_each_state(backups: Backups) -> None:
    recorded = backups.archives()
    judged = read_judged_archives(backups)
    confirmed = read_confirmed_archives(backups)

    find_good_locations(recorded[0])  # type: ignore[arg-type]
    find_good_locations(judged[0])
    find_good_locations(confirmed[0])  # type: ignore[arg-type]

    evaluate_3_2_1_rule(recorded[0], {})  # type: ignore[arg-type]
    evaluate_3_2_1_rule(judged[0], {})  # type: ignore[arg-type]
    evaluate_3_2_1_rule(confirmed[0], {})

    RetentionFacts(Owner("", ""), {each.name: each for each in recorded}, None)  # type: ignore[misc]
    compute_recovery_point(None, recorded, [], [], 0)  # type: ignore[arg-type]
