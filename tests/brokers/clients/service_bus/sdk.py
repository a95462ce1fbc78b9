"""Microsoft's SDK for Service Bus. The request is JSON on the input, and the answer is a list in JSON.

    {"scenarios": true}                                    runs the scenarios of our own tests on a new stand-in
    {"connection": …, "queue": …, "send": [MESSAGE, …]}    sends CloudEvents; see tests/src/foreign.rs
    {"connection": …, "queue": …, "read": COUNT}           reads them from sessions
"""

import json
import subprocess
import sys
import time
import uuid
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path

from azure.core.credentials import AccessToken
from azure.servicebus import (
    NEXT_AVAILABLE_SESSION,
    ServiceBusClient,
    ServiceBusMessage,
    exceptions,
)
from cloudevents.core.bindings import amqp
from cloudevents.core.v1.event import CloudEvent
from namespace import KEYS, MAX_BYTES

TIMEOUT = 120
QUEUE, SESSIONS, TOPIC = "outbox-queue", "outbox-sessions", "outbox-topic"


class StandIn:
    def __init__(self):
        program = [sys.executable, "-B", Path(__file__).with_name("stand_in.py")]
        self.process = subprocess.Popen(program, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)
        self.host = f"127.0.0.1:{int(self.process.stdout.readline())}"

    def command(self, line):
        print(line, file=self.process.stdin)
        return json.loads(self.process.stdout.readline())

    def client(self, name="all", key=None, **options):
        login = f"SharedAccessKeyName={name};SharedAccessKey={key or KEYS[name]}"
        text = f"Endpoint=sb://{self.host};{login};UseDevelopmentEmulator=true"
        return ServiceBusClient.from_connection_string(text, retry_backoff_factor=0.01, **options)


class FixedToken:
    """Valid for an hour. The SDK would renew a shorter one at each call."""

    def get_token(self, *scopes, **_options):
        assert scopes == ("https://servicebus.azure.net//.default",), scopes
        expires = int(time.time()) + 3600
        return AccessToken(f"valid-until-{expires}", expires)


@contextmanager
def raises(kind):
    try:
        yield
    except kind:
        return
    raise AssertionError(f"no {kind.__name__}")


def take(receiver, count):
    messages = []
    while len(messages) < count:
        [message] = receiver.receive_messages(1, TIMEOUT)
        receiver.complete_message(message)
        messages.append(message)
    return messages


def texts(receiver, count):
    with receiver:
        return [str(message) for message in take(receiver, count)]


def a_duplicate_is_accepted_and_dropped(stand_in, client):
    for text, message_id in [("1", "a"), ("copy", "a"), ("2", "b")]:
        client.get_queue_sender(QUEUE).send_messages(ServiceBusMessage(text, message_id=message_id))
    assert texts(client.get_queue_receiver(QUEUE), 2) == ["1", "2"]
    assert stand_in.command("count")["messages"] == 0


def a_message_that_is_not_completed_comes_again(_stand_in, client):
    client.get_queue_sender(QUEUE).send_messages(ServiceBusMessage("1"))
    with client.get_queue_receiver(QUEUE) as receiver:
        receiver.receive_messages(1, TIMEOUT)
    with client.get_queue_receiver(QUEUE) as receiver:
        assert take(receiver, 1)[0].delivery_count == 1


def a_batch_is_one_request_and_a_session_keeps_its_order(stand_in, client):
    before = stand_in.command("count")["requests"]
    client.get_queue_sender(SESSIONS).send_messages([ServiceBusMessage(text, session_id="a") for text in "123"])
    assert stand_in.command("count")["requests"] == before + 1
    with raises(exceptions.ServiceBusError):
        texts(client.get_queue_receiver(SESSIONS), 1)
    assert texts(client.get_queue_receiver(SESSIONS, session_id=NEXT_AVAILABLE_SESSION), 3) == ["1", "2", "3"]


def the_wait_for_a_session_ends(stand_in, _client):
    client = stand_in.client(retry_total=0)
    with raises(exceptions.OperationTimeoutError):
        texts(client.get_queue_receiver(SESSIONS, session_id=NEXT_AVAILABLE_SESSION, max_wait_time=1), 1)


def a_topic_keeps_only_what_a_subscription_takes(stand_in, client):
    for topic in (TOPIC, "outbox-empty-topic"):
        client.get_topic_sender(topic).send_messages(ServiceBusMessage("1", session_id="a"))
    assert texts(client.get_subscription_receiver(TOPIC, "mailer", session_id=NEXT_AVAILABLE_SESSION), 1) == ["1"]
    assert stand_in.command("count")["messages"] == 0


def a_missing_entity_and_a_large_message_are_refused(_stand_in, client):
    with raises(exceptions.MessagingEntityNotFoundError):
        client.get_queue_sender("outbox-missing").send_messages(ServiceBusMessage("1"))
    with raises(exceptions.MessageSizeExceededError):
        client.get_queue_sender(QUEUE).send_messages(ServiceBusMessage("1" * MAX_BYTES))


def a_wrong_key_and_a_missing_right_are_refused(stand_in, _client):
    with raises(exceptions.ServiceBusAuthenticationError):
        stand_in.client(key="wrong", retry_total=0).get_queue_sender(QUEUE).send_messages(ServiceBusMessage("1"))
    with raises(exceptions.ServiceBusAuthorizationError):
        texts(stand_in.client("send", retry_total=0).get_queue_receiver(QUEUE), 1)


def a_token_of_entra_id_works(stand_in, _client):
    client = ServiceBusClient(stand_in.host, FixedToken(), use_tls=False)
    client.get_queue_sender(QUEUE).send_messages(ServiceBusMessage("1"))
    assert texts(client.get_queue_receiver(QUEUE), 1) == ["1"]


def a_link_ends_with_its_token(stand_in, _client):
    with stand_in.client(retry_total=0).get_queue_sender(QUEUE) as sender:
        stand_in.command("expire")
        with raises(exceptions.ServiceBusError):
            sender.send_messages(ServiceBusMessage("1"))


def throttling_and_idle_links_pass(stand_in, client):
    sender, commands = client.get_queue_sender(QUEUE), ["busy 1", "detach", "close"]
    for command in commands:
        stand_in.command(command)
        sender.send_messages(ServiceBusMessage(command))
    assert texts(client.get_queue_receiver(QUEUE), 3) == commands


def a_disabled_entity_is_refused(stand_in, _client):
    stand_in.command(f"disable {QUEUE}")
    with raises(exceptions.MessagingEntityDisabledError):
        stand_in.client(retry_total=0).get_queue_sender(QUEUE).send_messages(ServiceBusMessage("1"))
    stand_in.command("disable")


SCENARIOS = [
    a_duplicate_is_accepted_and_dropped,
    a_message_that_is_not_completed_comes_again,
    a_batch_is_one_request_and_a_session_keeps_its_order,
    the_wait_for_a_session_ends,
    a_topic_keeps_only_what_a_subscription_takes,
    a_missing_entity_and_a_large_message_are_refused,
    a_wrong_key_and_a_missing_right_are_refused,
    a_token_of_entra_id_works,
    a_link_ends_with_its_token,
    throttling_and_idle_links_pass,
    a_disabled_entity_is_refused,
]


def run_scenarios():
    stand_in = StandIn()
    for scenario in SCENARIOS:
        with stand_in.client() as client:
            scenario(stand_in, client)
        yield scenario.__name__
    stand_in.process.kill()


def send(client, queue, messages):
    sender, when = client.get_queue_sender(queue), datetime(2030, 1, 2, 3, 4, 5, tzinfo=UTC)
    for message in messages:
        record = amqp.to_binary_event(CloudEvent(attributes=message["event"], data=message["data"]))
        headers = {**record.application_properties, "cloudEvents_time": when, "number": 7, "who": uuid.UUID(int=1)}
        options = {"session_id": "python", "subject": "placed", "content_type": record.properties["content-type"]}
        sender.send_messages(ServiceBusMessage(record.application_data, application_properties=headers, **options))


def read(client, queue, count):
    with client.get_queue_receiver(queue, session_id=NEXT_AVAILABLE_SESSION) as receiver:
        for message in take(receiver, count):
            headers = {name.decode(): value.decode() for name, value in message.application_properties.items()}
            record = amqp.AMQPMessage({"content-type": message.content_type}, headers, b"".join(message.body))
            event = amqp.from_amqp_event(record)
            yield {"event": event.get_attributes(), "data": event.get_data(), "session": message.session_id}


def main():
    request, answer = json.load(sys.stdin), []
    if "scenarios" in request:
        answer = list(run_scenarios())
    else:
        with ServiceBusClient.from_connection_string(request["connection"]) as client:
            if "send" in request:
                send(client, request["queue"], request["send"])
            else:
                answer = list(read(client, request["queue"], request["read"]))
    json.dump(answer, sys.stdout, default=str)


main()
