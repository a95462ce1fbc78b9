"""A stand-in for Azure Service Bus on loopback. It shows that we speak like Microsoft's SDK, not that Azure answers like this.

With a certificate and its key as arguments, it uses TLS. It prints its port.
Then it reads commands, one on each line, and answers each with its counts in JSON:

    busy N    refuses the next N requests as throttled
    detach    ends all links to queues and topics, as after ten idle minutes
    close     ends all connections, as after five minutes without links
    close N   does that to each connection when its Nth next frame arrives, which gets no answer
    break N   the same without a reason, as a failure of the network does
    timeout   tells the links that wait for a session that there is none
    expire    lets all tokens expire
    silent    answers no more messages
    disable … suspends exactly these entities. A disabled subscription still stores the messages of its topic
    count     does nothing
"""

import asyncio
import json
import math
import ssl
import sys
import time
import uuid
from dataclasses import dataclass, field

from frames import CODES, described, fields_of, frame, read_frame
from namespace import (
    APPLICATION,
    MAX_BYTES,
    PROPERTIES,
    VALUE,
    Namespace,
    Refusal,
    entity_of,
    rights_of,
    section,
    sections,
)
from proton import UNDESCRIBED, Array, Data, int32, symbol, ubyte, uint, ulong, ushort

SESSION_FILTER = symbol("com.microsoft:session-filter")
TICKS_BEFORE_1970 = 621_355_968_000_000_000
WINDOW = uint(2**31 - 1)
PART_BYTES = 16 * 1024


def error_of(refusal):
    return described("error", symbol(refusal.args[0]), refusal.args[1], {})


@dataclass(eq=False)
class Link:
    channel: int
    attach: list
    entity: str
    is_answered: bool = False
    session: str | None = None
    # Until when it waits for a session.
    deadline: float = 0
    sent: int = 0
    limit: int = 0
    first_frame: list | None = None
    arrived: bytes = b""
    unsettled: dict = field(default_factory=dict)

    @property
    def receives(self):
        """Whether the client receives on it."""
        return self.attach[2]


class Connection:
    def __init__(self, namespace, writer):
        self.namespace, self.writer, self.is_silent = namespace, writer, False
        self.links, self.tokens, self.answers = {}, {}, []
        # After `close N` or `break N`: the frames until its end, and whether it then gives a reason.
        self.frames_left, self.gives_reason = math.inf, True
        # For each channel: the ids of the next frame in each direction, and of the next delivery.
        self.incoming, self.outgoing, self.deliveries = {}, {}, {}

    def send(self, channel, name, *fields, payload=b""):
        self.writer.write(frame(channel, described(name, *fields), payload))

    async def greet(self, reader):
        self.writer.write(await reader.readexactly(8))
        mechanisms = Array(UNDESCRIBED, Data.SYMBOL, symbol("ANONYMOUS"), symbol("MSSBCBS"))
        self.writer.write(frame(0, described("mechanisms", mechanisms), is_sasl=True))
        await read_frame(reader)
        self.writer.write(frame(0, described("outcome", ubyte(0)), is_sasl=True))
        self.writer.write(await reader.readexactly(8))

    def on_open(self, channel, _fields, _payload):
        self.send(channel, "open", "stand-in", None, uint(65536), ushort(4999), uint(120_000))

    def on_begin(self, channel, fields, _payload):
        self.incoming[channel], self.outgoing[channel], self.deliveries[channel] = fields[1], 0, 0
        self.send(channel, "begin", ushort(channel), uint(0), WINDOW, WINDOW, uint(255))

    def on_attach(self, channel, fields, _payload):
        link = Link(channel, fields, entity_of(fields[5 if fields[2] else 6].value[0]))
        self.links[channel, fields[1]] = link
        try:
            if link.entity != "$cbs":
                self.admit(link)
            if not link.deadline:
                self.answer_attach(link, fields[5])
        except Refusal as refusal:
            self.end_link(link, refusal)

    def admit(self, link):
        self.check_token(link)
        self.namespace.check_exists(link.entity)
        self.namespace.check_enabled(link.entity)
        self.namespace.counts["attaches"] += 1
        if not link.receives:
            return
        if link.entity not in self.namespace.queues:
            raise Refusal("amqp:not-allowed", "Messages can't be received from a topic.")
        wants_session = SESSION_FILTER in (fields_of(link.attach[5])[7] or {})
        if self.namespace.queues[link.entity].has_sessions != wants_session:
            reason = "requires sessions" if not wants_session else "has no sessions"
            raise Refusal("amqp:not-allowed", f"This receiver isn't possible for an entity that {reason}.")
        if wants_session:
            link.deadline = time.time() + (link.attach[13] or {}).get("com.microsoft:timeout", 60_000) / 1000

    def check_token(self, link):
        valid_until, may_receive = self.tokens.get(link.entity, (0, False))
        if valid_until < time.time() or (link.receives and not may_receive):
            self.namespace.counts["unauthorized"] += 1
            raise Refusal("amqp:unauthorized-access", "The token is missing, has expired, or lacks a claim.")

    def answer_attach(self, link, source, properties=None):
        name, handle, _, send_mode, receive_mode, _, target = link.attach[:7]
        ends = (source, target if source else None)
        more = (None, False, uint(0), ulong(MAX_BYTES), None, None, properties)
        self.send(link.channel, "attach", name, handle, not link.receives, send_mode, receive_mode, *ends, *more)
        link.is_answered, link.deadline = True, 0
        if source and not link.receives:
            window = (uint(self.incoming[link.channel]), WINDOW, uint(self.outgoing[link.channel]), WINDOW)
            self.send(link.channel, "flow", *window, handle, link.attach[9], uint(1_000_000))

    def end_link(self, link, refusal=None):
        if not link.is_answered:
            self.answer_attach(link, None)
        self.send(link.channel, "detach", link.attach[1], True, refusal and error_of(refusal))
        self.forget(link)

    def forget(self, link):
        del self.links[link.channel, link.attach[1]]
        for message in link.unsettled.values():
            message.link, message.deliveries = None, message.deliveries + 1
        if link.session:
            self.namespace.queues[link.entity].locked_sessions.remove(link.session)

    def on_flow(self, channel, fields, _payload):
        if link := self.links.get((channel, fields[4])):
            link.limit = (fields[5] or 0) + fields[6]

    def on_transfer(self, channel, fields, payload):
        self.incoming[channel] += 1
        if not (link := self.links.get((channel, fields[0]))):
            return
        link.first_frame, link.arrived = link.first_frame or fields, link.arrived + payload
        if fields[5]:
            return
        (_, delivery, _, message_format, is_settled, *_), message = link.first_frame, link.arrived
        link.first_frame, link.arrived, outcome = None, b"", described("accepted")
        try:
            if link.entity == "$cbs":
                self.put_token(dict(sections(message)))
            else:
                self.namespace.store(link.entity, message, message_format)
        except Refusal as refusal:
            outcome = described("rejected", error_of(refusal))
        if not is_settled and not self.is_silent:
            self.send(channel, "disposition", True, delivery, delivery, True, outcome)

    def end(self):
        if self.gives_reason:
            self.send(0, "close", error_of(Refusal("amqp:connection:forced", "The connection was idle.")))
        self.writer.close()

    def put_token(self, request):
        asked, code = request[APPLICATION], 401
        valid_until, may_receive = rights_of(request[VALUE], asked["name"])
        is_known = asked["type"] in ("jwt", "servicebus.windows.net:sastoken") and asked["operation"] == "put-token"
        if is_known and valid_until > time.time():
            self.tokens[entity_of(asked["name"])], code = (valid_until, may_receive), 202
            self.namespace.counts["tokens"] += 1
        status = {"status-code": int32(code), "status-description": "Accepted" if code == 202 else "InvalidSignature"}
        properties = [None] * 5 + [request[PROPERTIES][0]]
        self.answers.append(section(PROPERTIES, properties) + section(APPLICATION, status) + section(VALUE, None))

    def on_disposition(self, channel, fields, _payload):
        _, first, last, is_settled, state = fields[:5]
        for link in [link for link in self.links.values() if link.channel == channel]:
            for delivery in [delivery for delivery in link.unsettled if first <= delivery <= (last or first)]:
                message = link.unsettled.pop(delivery)
                message.link = None
                if state.descriptor in (CODES["accepted"], CODES["rejected"]):
                    self.namespace.queues[link.entity].messages.remove(message)
        if not is_settled:
            self.send(channel, "disposition", False, first, last, True, state)

    def on_detach(self, channel, fields, _payload):
        if link := self.links.get((channel, fields[0])):
            self.end_link(link)

    def on_end(self, channel, _fields, _payload):
        for link in [link for link in self.links.values() if link.channel == channel]:
            self.forget(link)
        self.send(channel, "end")

    def on_close(self, channel, _fields, _payload):
        self.send(channel, "close")
        self.writer.close()

    def advance(self):
        """Does what has become possible or due."""
        for link in list(self.links.values()):
            try:
                if link.entity != "$cbs":
                    self.check_token(link)
                    self.namespace.check_enabled(link.entity)
                if link.deadline:
                    self.find_session(link)
                elif link.receives:
                    self.deliver(link)
            except Refusal as refusal:
                self.end_link(link, refusal)

    def find_session(self, link):
        queue = self.namespace.queues[link.entity]
        link.session = queue.free_session()
        if link.session:
            queue.locked_sessions.add(link.session)
            counts = self.namespace.counts
            counts["most_sessions"] = max(counts["most_sessions"], len(queue.locked_sessions))
            source = fields_of(link.attach[5])[:11]
            source[7] = {SESSION_FILTER: link.session}
            locked_until = TICKS_BEFORE_1970 + int(time.time() + 60) * 10_000_000
            properties = {symbol("com.microsoft:locked-until-utc"): locked_until}
            self.answer_attach(link, described("source", *source), properties)
        elif time.time() > link.deadline or self.namespace.is_impatient:
            self.namespace.counts["timeouts"] += 1
            raise Refusal("com.microsoft:timeout", "No session has messages.")

    def deliver(self, link):
        while link.sent < link.limit:
            if link.entity == "$cbs":
                if not self.answers:
                    return
                self.transfer(link, self.answers.pop(0), is_settled=True)
            elif message := self.namespace.queues[link.entity].next_message(link.session):
                self.namespace.counts["delivered"] += 1
                message.link, link.unsettled[self.deliveries[link.channel]] = link, message
                self.transfer(link, message.as_delivered(), is_settled=False)
            else:
                return

    def transfer(self, link, message, is_settled):
        fields = (link.attach[1], uint(self.deliveries[link.channel]), uuid.uuid4().bytes, uint(0), is_settled)
        for start in range(0, len(message), PART_BYTES):
            end = start + PART_BYTES
            self.send(link.channel, "transfer", *fields, end < len(message), payload=message[start:end])
            self.outgoing[link.channel] += 1
        link.sent += 1
        self.deliveries[link.channel] += 1


class StandIn:
    def __init__(self):
        self.namespace, self.connections = Namespace(), set()

    async def serve(self, reader, writer):
        connection = Connection(self.namespace, writer)
        try:
            await connection.greet(reader)
            self.connections.add(connection)
            while True:
                channel, name, fields, payload = await read_frame(reader)
                connection.frames_left -= 1
                if connection.frames_left == 0:
                    self.namespace.counts["interruptions"] += 1
                    connection.end()
                    break
                getattr(connection, f"on_{name}")(channel, fields, payload)
                self.advance()
        except (asyncio.IncompleteReadError, asyncio.CancelledError, ConnectionError):
            pass
        finally:
            self.connections.discard(connection)
            for link in list(connection.links.values()):
                connection.forget(link)
            writer.close()

    def advance(self):
        for connection in self.connections:
            connection.advance()

    def obey(self, command, *arguments):
        self.namespace.is_impatient = command == "timeout"
        if command == "busy":
            self.namespace.busy_answers = int(arguments[0])
        elif command == "disable":
            self.namespace.disabled = set(arguments)
        for connection in self.connections:
            if command == "detach":
                for link in [link for link in connection.links.values() if link.entity != "$cbs"]:
                    connection.end_link(link, Refusal("amqp:link:detach-forced", "The link was idle."))
            elif command == "expire":
                connection.tokens.clear()
            elif command == "silent":
                connection.is_silent = True
            elif command in ("close", "break") and arguments:
                connection.frames_left, connection.gives_reason = int(arguments[0]), command == "close"
            elif command == "close":
                connection.end()
        self.advance()
        self.namespace.is_impatient = False
        links = [link for connection in self.connections for link in connection.links.values()]
        now = {
            "connections": len(self.connections),
            "messages": sum(len(queue.messages) for queue in self.namespace.queues.values()),
            "waiting_links": sum(bool(link.deadline) for link in links),
        }
        return {**self.namespace.counts, **now}


async def main():
    stand_in, tls = StandIn(), None
    if sys.argv[1:]:
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(*sys.argv[1:])
    server = await asyncio.start_server(stand_in.serve, "127.0.0.1", 0, ssl=tls)
    print(server.sockets[0].getsockname()[1], flush=True)
    while True:
        line = asyncio.ensure_future(asyncio.to_thread(sys.stdin.readline))
        while not (await asyncio.wait([line], timeout=0.05))[0]:
            stand_in.advance()
        if not line.result():
            return
        print(json.dumps(stand_in.obey(*line.result().split())), flush=True)


asyncio.run(main())
