"""Sends and reads messages of AMQP 1.0 with Qpid Proton and the CloudEvents SDK.

Usage: amqp_client.py amqp URL QUEUE, with a request in JSON as input; see tests/src/foreign.rs. A message can also be `encoded`,
as a list of bytes.
"""

import json
import os
import sys

import proton
from cloudevents.core.bindings import amqp
from cloudevents.core.v1.event import CloudEvent
from proton.utils import BlockingConnection

TIMEOUT = 120


class Encoded(proton.Message):
    """A message that Proton wouldn't write like this."""

    def encode(self):
        return self.body


def as_bytes(value):
    """Texts are UTF-8, and lists are bytes."""
    return value.encode() if isinstance(value, str) else bytes(value)


def text_or_bytes(value):
    try:
        return as_bytes(value).decode()
    except UnicodeDecodeError:
        return as_bytes(value)


def written(message):
    if "encoded" in message:
        return Encoded(body=bytes(message["encoded"]))
    if "event" in message:
        event = CloudEvent(attributes=message["event"], data=message["data"])
        record = amqp.to_structured_event(event) if message.get("structured") else amqp.to_binary_event(event)
        headers, body = record.application_properties, record.application_data
        fields = {"content_type": record.properties.get("content-type")}
    else:
        # Names are strings in AMQP.
        pairs = message.get("headers", [])
        headers = {as_bytes(name).decode(errors="replace"): text_or_bytes(value) for name, value in pairs}
        body, fields = as_bytes(message.get("body", "")) * message.get("times", 1), {}
    if "key" in message:
        fields["group_id"] = as_bytes(message["key"]).decode(errors="replace")
    # `inferred` makes a data section of bytes.
    return proton.Message(body=body, properties=headers, durable=True, inferred=True, **fields)


def read(receiver):
    message = receiver.receive(TIMEOUT)
    receiver.accept()
    record = amqp.AMQPMessage({"content-type": message.content_type}, message.properties, bytes(message.body))
    event = amqp.from_amqp_event(record)
    return {"event": event.get_attributes(), "data": event.get_data(), "headers": message.properties}


def main():
    _, url, queue = sys.argv[1:]
    address = f"/queues/{queue}" if os.environ.get("OUTBOX_TEST_AMQP") == "rabbitmq" else queue
    request, answer = json.load(sys.stdin), []
    connection = BlockingConnection(url, timeout=TIMEOUT, allowed_mechs="PLAIN", allow_insecure_mechs=True)
    if "send" in request:
        sender = connection.create_sender(address)
        for message in request["send"]:
            sender.send(written(message))
    else:
        receiver = connection.create_receiver(address)
        answer = [read(receiver) for _ in range(request["read"])]
    connection.close()
    json.dump(answer, sys.stdout, default=str)


main()
