"""Peer connections that can die silently, dialed and replaced as raft/network/transport.py does.

Each process decides with the real rules which addresses it dials, and with the real SilenceDetector
which connections it replaces. A dead connection behaves like one behind a TCP proxy: it accepts
frames and drops them, and neither end learns that the other has closed it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, Final, cast

from heroctl_core.base import codec
from heroctl_core.raft.network.channel import PeerChannel
from heroctl_core.raft.network.handshake import Hello, Relation, classify_peer
from heroctl_core.raft.network.silence import SilenceDetector

from .links import Links

if TYPE_CHECKING:
    from .generations import GenerationWorld
    from .member import Member

_REDIAL_S: Final = 0.5


@dataclass(slots=True, eq=False)
class Connection:
    """A connection that carries frames from the process that dialed it."""

    source: Member
    target: Member
    source_hello: Hello
    target_hello: Hello
    opened_s: float
    is_dead: bool = False
    is_suspect: bool = False

    @property
    def as_channel(self) -> PeerChannel:
        """This connection for the SilenceDetector, which reads only `opened_s`."""
        return cast(PeerChannel, self)


@dataclass(slots=True)
class _Endpoint:
    """The connections of one process. `outgoing` is keyed by member id."""

    silence: SilenceDetector = field(default_factory=lambda: SilenceDetector(1.0))
    outgoing: dict[str, Connection] = field(default_factory=dict)
    incoming: list[Connection] = field(default_factory=list)
    inbox: list[tuple[Connection, bytes]] = field(default_factory=list)


class Connections(Links):
    """All connections of one simulation. A frame arrives before its receiver's next iteration."""

    def __init__(self, world: GenerationWorld) -> None:
        super().__init__(world)
        self.unresponsive: set[str] = set()  # The machines at which a dial times out.
        self._endpoints: dict[str, _Endpoint] = {}

    def _get_endpoint(self, member: Member) -> _Endpoint:
        if member.name not in self._endpoints:
            self._endpoints[member.name] = _Endpoint()
        return self._endpoints[member.name]

    def find(self, source: Member, target: Member) -> Connection | None:
        """Return the connection on which `source` sends to the running process of `target`."""
        if target.directory is None:
            return None
        return self._get_endpoint(source).outgoing.get(target.directory.member_id)

    def is_working(self, source: Member, target: Member) -> bool:
        """Check whether a frame from `source` would reach `target`."""
        connection = self.find(source, target)
        return connection is not None and not connection.is_dead

    # -- Frames

    def send(self, member: Member, target_id: str, frame: list[object]) -> None:
        connection = self._endpoints[member.name].outgoing.get(target_id)
        if connection is not None and not connection.is_dead:
            inbox = self._endpoints[connection.target.name].inbox
            inbox.append((connection, codec.pack_frame(frame)))

    def has_frames(self, member: Member) -> bool:
        return bool(self._get_endpoint(member).inbox)

    def deliver_to(self, member: Member) -> None:
        """Pass the waiting frames to a member's node."""
        endpoint = self._get_endpoint(member)
        frames = endpoint.inbox
        endpoint.inbox = []
        for connection, data in frames:
            assert member.node is not None
            sender = connection.source_hello.member_id
            endpoint.silence.record_input(sender, connection.as_channel, self._world.now_s)
            frame: Any = codec.unpack(data)
            self._receive(member.node, sender, frame)

    # -- Dialing

    def dial(self, member: Member) -> None:
        """Drop the connections that the member no longer wants, and dial those that it lacks."""
        endpoint = self._get_endpoint(member)
        now_s = self._world.now_s
        addresses = member.running.get_peer_addresses()
        for connection in endpoint.incoming.copy():
            sender = connection.source_hello.member_id
            if endpoint.silence.is_abandoned(sender, connection.as_channel):
                self._close(connection, member)
        connected = set()
        for member_id, connection in list(endpoint.outgoing.items()):
            if endpoint.silence.is_suspect(member_id, connection.as_channel, now_s):
                connection.is_suspect = True
            if connection.target.address not in addresses:
                self._close(connection, member)
            elif not connection.is_suspect:
                connected.add(connection.target.address)
        for address in sorted(addresses - connected):
            if now_s >= member.next_dial_s.get(address, 0.0):
                member.next_dial_s[address] = now_s + _REDIAL_S
                self._dial_address(member, address)

    def _dial_address(self, member: Member, address: str) -> None:
        target = self._world.members[address.split(":")[0]]
        if target.generations is not None:
            self._exchange_hellos(member, target)
        else:
            is_refused = target.name not in self.unresponsive
            member.running.neighbours.record_unreachable(address, refused=is_refused)

    def _exchange_hellos(self, source: Member, target: Member) -> None:
        source_hello = source.running.build_hello()
        target_hello = target.running.build_hello()
        is_accepted = self._handle_hello(target, None, target_hello, source_hello)
        is_peer = self._handle_hello(source, target.address, source_hello, target_hello)
        if not (is_accepted and is_peer):
            return
        connection = Connection(source, target, source_hello, target_hello, self._world.now_s)
        self._get_endpoint(target).incoming.append(connection)
        outgoing = self._get_endpoint(source).outgoing
        if replaced := outgoing.get(target_hello.member_id):
            self._world.stats["connections replaced"] += 1
            # An orderly close, unlike a reset, delivers the frames that were already sent.
            receiver = self._get_endpoint(target)
            receiver.inbox = [
                (connection if carrier is replaced else carrier, data)
                for carrier, data in receiver.inbox
            ]
            self._close(replaced, source)
        outgoing[target_hello.member_id] = connection
        assert source.node is not None
        source.node.set_connected(target_hello.member_id, connected=True)

    def _handle_hello(
        self, member: Member, address: str | None, local: Hello, remote: Hello
    ) -> bool:
        """Close the connections to the sender's earlier processes. Return whether it is a peer."""
        judgement = classify_peer(local, remote)
        judgement = member.running.handle_hello(address, remote, judgement, self._world.now_s)
        for connection, peer in self._list_connections(member):
            if peer.member_id == remote.member_id and peer.boot_nonce != remote.boot_nonce:
                self._close(connection, member)
        return judgement.relation is Relation.PEER

    # -- Closing

    def _list_connections(self, member: Member) -> list[tuple[Connection, Hello]]:
        """Return a member's connections, each with the hello of its other end."""
        endpoint = self._get_endpoint(member)
        outgoing = [(each, each.target_hello) for each in endpoint.outgoing.values()]
        return outgoing + [(each, each.source_hello) for each in endpoint.incoming]

    def disconnect(self, member: Member) -> None:
        for connection, _ in self._list_connections(member):
            self._close(connection, member)
        self._endpoints[member.name] = _Endpoint()

    def disconnect_peer(self, member: Member, peer_id: str) -> None:
        """Close a member's connections to one peer."""
        for connection, peer in self._list_connections(member):
            if peer.member_id == peer_id:
                self._close(connection, member)

    def make_unresponsive(self, member: Member) -> None:
        """Let all connections of a machine die silently, and new dials time out."""
        self.unresponsive.add(member.name)
        for connection, _ in self._list_connections(member):
            connection.is_dead = True

    def reset(self, connection: Connection) -> None:
        """Close both ends of a connection, even a dead one, and lose its frames."""
        self._close_sending_end(connection)
        self._close_receiving_end(connection)

    def _close(self, connection: Connection, member: Member) -> None:
        if not connection.is_dead:
            self.reset(connection)
        elif member is connection.source:
            self._close_sending_end(connection)
        else:
            self._close_receiving_end(connection)

    def _close_sending_end(self, connection: Connection) -> None:
        outgoing = self._get_endpoint(connection.source).outgoing
        target_id = connection.target_hello.member_id
        if outgoing.get(target_id) is connection:
            del outgoing[target_id]
            if connection.source.node is not None:
                connection.source.node.set_connected(target_id, connected=False)

    def _close_receiving_end(self, connection: Connection) -> None:
        endpoint = self._get_endpoint(connection.target)
        if connection not in endpoint.incoming:
            return
        endpoint.incoming.remove(connection)
        endpoint.inbox = [entry for entry in endpoint.inbox if entry[0] is not connection]
        source_id = connection.source_hello.member_id
        senders = {each.source_hello.member_id for each in endpoint.incoming}
        if source_id not in senders and connection.target.node is not None:
            connection.target.node.on_peer_disconnected(source_id)
