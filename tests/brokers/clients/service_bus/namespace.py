"""The queues, topics and tokens of the stand-in. They follow Microsoft's documentation, and are all in memory."""

import base64
import hashlib
import hmac
import time
from collections import Counter
from dataclasses import dataclass
from urllib.parse import parse_qs, urlsplit

from frames import encode, sections
from proton import Described, symbol, timestamp, uint, ulong

KEYS = {"all": "c3RhbmQtaW4ga2V5+/=", "send": "c2VuZCBvbmx5"}
MAX_BYTES = 256 * 1024
BATCH_FORMAT = 0x80013700
HEADER, ANNOTATIONS, PROPERTIES, APPLICATION, DATA, VALUE = 0x70, 0x72, 0x73, 0x74, 0x75, 0x77
GROUP_ID = 10


class Refusal(Exception):
    """Has the condition and the description of an error."""


def section(code, value):
    return encode(Described(ulong(code), value))


@dataclass(eq=False)
class Message:
    encoded: bytes
    id: object
    session: str | None
    number: int = 0
    deliveries: int = 0
    link: object = None

    @classmethod
    def of(cls, encoded):
        parts = [(code, value) for code, value in sections(encoded) if code >= PROPERTIES]
        properties = dict(parts).get(PROPERTIES, []) + [None] * (GROUP_ID + 1)
        return cls(b"".join(section(*part) for part in parts), properties[0], properties[GROUP_ID])

    def as_delivered(self):
        now = int(time.time() * 1000)
        annotations = {
            symbol("x-opt-sequence-number"): self.number,
            symbol("x-opt-enqueued-time"): timestamp(now),
            symbol("x-opt-locked-until"): timestamp(now + 60_000),
        }
        header = [True, None, None, None, uint(self.deliveries)]
        return section(HEADER, header) + section(ANNOTATIONS, annotations) + self.encoded


class Queue:
    """Also a subscription."""

    def __init__(self, has_sessions=False):
        self.has_sessions, self.messages, self.locked_sessions = has_sessions, [], set()

    def free_session(self):
        sessions = (message.session for message in self.messages)
        return next((session for session in sessions if session not in self.locked_sessions), None)

    def next_message(self, session):
        free = (message for message in self.messages if not message.link)
        return next((message for message in free if not self.has_sessions or message.session == session), None)


class Namespace:
    def __init__(self):
        self.queues = {
            "outbox-queue": Queue(),
            "outbox-sessions": Queue(has_sessions=True),
            "outbox-topic/subscriptions/mailer": Queue(has_sessions=True),
        }
        self.topics = {"outbox-topic", "outbox-empty-topic"}
        self.known_ids, self.counts = set(), Counter()
        self.busy_answers, self.is_impatient = 0, False
        self.disabled = set()

    def check_exists(self, entity):
        if entity not in self.queues and entity not in self.topics:
            raise Refusal("amqp:not-found", f"The messaging entity '{entity}' could not be found.")

    def check_enabled(self, entity):
        if entity in self.disabled:
            self.counts["disabled"] += 1
            raise Refusal("com.microsoft:entity-disabled", f"The messaging entity '{entity}' is disabled.")

    def store(self, entity, encoded, message_format):
        """Stores all messages of a request, or none."""
        if self.busy_answers > 0:
            self.busy_answers -= 1
            raise Refusal("com.microsoft:server-busy", "The namespace is being throttled.")
        if len(encoded) > MAX_BYTES:
            raise Refusal("amqp:link:message-size-exceeded", f"The message has {len(encoded)} bytes.")
        messages = [Message.of(encoded)]
        if message_format == BATCH_FORMAT:
            outer = messages[0]
            messages = [Message.of(value) for code, value in sections(encoded) if code == DATA]
            if any(message.session != outer.session for message in messages):
                raise Refusal("amqp:not-allowed", "The messages of a batch must have its session.")
        if any(len(message.session or "") > 128 for message in messages):
            raise Refusal("com.microsoft:argument-out-of-range", "The id of the session is too long.")
        queues = [queue for name, queue in self.queues.items() if name.split("/")[0] == entity]
        if any(queue.has_sessions for queue in queues) and any(not message.session for message in messages):
            raise Refusal("amqp:not-allowed", "The message has no session.")
        self.counts["requests"] += 1
        for message in messages:
            # Each queue and topic detects duplicates, and reports them as accepted.
            if (entity, message.id) not in self.known_ids:
                self.known_ids.add((entity, message.id))
                self.counts["stored"] += 1
                for queue in queues:
                    queue.messages.append(Message(message.encoded, message.id, message.session, self.counts["stored"]))


def entity_of(address):
    return (urlsplit(address).path if "://" in address else address).strip("/").lower()


def rights_of(token, audience):
    """Returns until when a token is valid, and whether it may receive. A token of Entra ID is `valid-until-SECONDS`."""
    if token.startswith("valid-until-"):
        return float(token.removeprefix("valid-until-")), True
    query = token.removeprefix("SharedAccessSignature ")
    parts = {name: value for name, [value] in parse_qs(query).items()}
    if parts.keys() != {"sr", "sig", "se", "skn"} or parts["skn"] not in KEYS:
        return 0, False
    # The resource is signed as it was sent.
    resource = dict(part.split("=", 1) for part in query.split("&"))["sr"]
    signature = hmac.digest(KEYS[parts["skn"]].encode(), f"{resource}\n{parts['se']}".encode(), hashlib.sha256)
    is_valid = base64.b64encode(signature).decode() == parts["sig"]
    covers = entity_of(audience).startswith(entity_of(parts["sr"]))
    return int(parts["se"]) if is_valid and covers else 0, parts["skn"] == "all"
