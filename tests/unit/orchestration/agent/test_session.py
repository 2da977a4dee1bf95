"""Which of two agents with one name speaks for the machine."""

from __future__ import annotations

from heroctl_core import Node
from heroctl_core.orchestration.agent.session import Session
from heroctl_core.orchestration.report import MachineReport


def claim(session: Session, now_s: float, owner: str | None, beat_s: int = 1, **keys: bool) -> bool:
    status = MachineReport(session=owner).to_json()
    node = Node("m1", "", {}, {}, 1, 0, 0, "ready", seen_ms=beat_s * 1000, status=status)
    return session.claim(node, now_s, **{"is_restored": False, "was_cut_off": False, **keys})


def test_claim_after_release_0_6_0_is_immediate_and_confirmed_a_heartbeat_later() -> None:
    session = Session("mine", 0)
    assert claim(session, 0, None) and claim(session, 9, "mine") and not session.is_confirmed
    assert claim(session, 10, "mine") and session.is_confirmed


def test_other_session_is_replaced_after_25_s_of_observed_silence() -> None:
    session = Session("mine", 0)
    assert not claim(session, 0, "other") and not claim(session, 24, "other")
    assert not claim(session, 40, "other", was_cut_off=True)
    assert claim(session, 65, "other") and not session.has_rival


def test_clone_stays_silent_through_a_restore_and_an_outage() -> None:
    session = Session("mine", 0)
    assert not any(claim(session, now_s, "other", now_s) for now_s in range(10, 60, 10))
    assert not claim(session, 60, "mine", 60, is_restored=True)
    assert session.has_rival and not session.is_on_its_own(1000)


def test_agent_is_on_its_own_after_a_minute_unless_it_was_rejected() -> None:
    session = Session("mine", 0)
    assert not session.is_on_its_own(59) and session.is_on_its_own(60)
    session.record_rejection()
    assert not session.is_on_its_own(60)
