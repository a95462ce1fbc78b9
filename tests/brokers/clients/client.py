"""Sends and reads messages with the Python clients of the brokers and the CloudEvents SDK.

Usage: client.py BROKER URL DESTINATION, with a request in JSON as input; see tests/src/foreign.rs.
"""

import asyncio
import json
import re
import socket
import struct
import sys
import time
import uuid

import boto3
import confluent_kafka
import nats
import pika
from cloudevents.core.bindings import http, kafka, rabbitmq
from cloudevents.core.v1.event import CloudEvent

TIMEOUT = 120
NOT_FOR_SQS = re.compile("[^\t\n\r -\ud7ff\ue000-\ufffd\U00010000-\U0010ffff]")


def as_bytes(value):
    """Texts are UTF-8, and lists are bytes."""
    return value.encode() if isinstance(value, str) else bytes(value)


def parts(message):
    headers = [(as_bytes(name), as_bytes(value)) for name, value in message.get("headers", [])]
    return headers, as_bytes(message.get("body", "")) * message.get("times", 1)


def encoded(binding, message):
    event = CloudEvent(attributes=message["event"], data=message["data"])
    return binding.to_structured_event(event) if message.get("structured") else binding.to_binary_event(event)


def varint(number):
    """A number that isn't negative, as Kafka writes it in records."""
    rest, digits = number << 1, []
    while rest > 127:
        digits.append(rest & 127 | 128)
        rest >>= 7
    return bytes([*digits, rest])


def crc32c(data):
    crc = 0xFFFFFFFF
    for byte in data:
        crc ^= byte
        for _ in range(8):
            crc = crc >> 1 ^ 0x82F63B78 * (crc & 1)
    return crc ^ 0xFFFFFFFF


def produce_by_hand(url, topic, key, headers, body):
    """Sends a Produce request of version 3. Clients in Go and C write any bytes as a header's name, Python's doesn't."""

    def sized(data):
        return b"\1" if data is None else varint(len(data)) + data

    record = b"\0\0\0" + sized(key) + sized(body) + varint(len(headers))
    record += b"".join(sized(name) + sized(value) for name, value in headers)
    now = int(time.time() * 1000)
    checked = struct.pack(">hiqqqhii", 0, 0, now, now, -1, -1, -1, 1) + sized(record)
    batch = struct.pack(">qiibI", 0, len(checked) + 9, -1, 2, crc32c(checked)) + checked
    request = struct.pack(">hhihhhiih", 0, 3, 1, 0, -1, -1, TIMEOUT * 1000, 1, len(topic)) + topic.encode()
    request += struct.pack(">iii", 1, 0, len(batch)) + batch
    with socket.create_connection(tuple(url.split(":")), TIMEOUT) as connection:
        connection.sendall(struct.pack(">i", len(request)) + request)
        error = connection.makefile("rb").read(24 + len(topic))[-2:]
    assert error == b"\0\0", error


def send_kafka(url, topic, messages, settings):
    producer = confluent_kafka.Producer({"bootstrap.servers": url, "enable.idempotence": True, **settings})
    errors = []
    for message in messages:
        if "event" in message:
            record = encoded(kafka, message)
            headers, body = [(name.encode(), value) for name, value in record.headers.items()], record.value
        else:
            headers, body = parts(message)
        key = as_bytes(message["key"]) if "key" in message else None
        try:
            headers = [(name.decode(), value) for name, value in headers]
        except UnicodeDecodeError:
            producer.flush(TIMEOUT)
            produce_by_hand(url, topic, key, headers, body)
            continue
        value = None if message.get("tombstone") else body
        producer.produce(topic, value, key, partition=0, headers=headers, on_delivery=lambda e, _: errors.append(e))
    assert producer.flush(TIMEOUT) == 0
    assert not any(errors), errors


def read_kafka(url, topic, count):
    consumer = confluent_kafka.Consumer({"bootstrap.servers": url, "group.id": "python", "enable.auto.commit": False})
    partitions = consumer.list_topics(topic, TIMEOUT).topics[topic].partitions
    consumer.assign([confluent_kafka.TopicPartition(topic, number, 0) for number in partitions])
    for record in consumer.consume(count, TIMEOUT):
        headers = dict(record.headers())
        event = kafka.from_kafka_event(kafka.KafkaMessage(headers, record.key(), record.value()))
        yield event, {name: value.decode() for name, value in headers.items()}


def send_rabbitmq(url, exchange, messages, _settings):
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        channel.confirm_delivery()
        for message in messages:
            properties = {name: as_bytes(value) for name, value in message.get("properties", {}).items()}
            if "event" in message:
                record = encoded(rabbitmq, message)
                headers, body, properties["content_type"] = record.headers, record.body, record.content_type
            else:
                headers, body = parts(message)
            headers = dict(headers) | message.get("values", {})
            properties = pika.BasicProperties(headers=headers, delivery_mode=2, **properties)
            channel.basic_publish(exchange, as_bytes(message.get("key", ""))[:255], body, properties, mandatory=True)


def read_rabbitmq(url, queue, count):
    with pika.BlockingConnection(pika.URLParameters(url)) as connection:
        channel = connection.channel()
        for _ in range(count):
            _, properties, body = channel.basic_get(queue, auto_ack=True)
            message = rabbitmq.RabbitMQMessage(properties.headers, properties.content_type, body)
            yield rabbitmq.from_rabbitmq_event(message), properties.headers


def send_nats(url, subject, messages, _settings):
    async def send():
        client = await nats.connect(url)
        answers = await client.subscribe(client.new_inbox())
        for message in messages:
            if "event" in message:
                # The SDK has no binding for NATS, whose headers are those of HTTP.
                record = encoded(http, message)
                await client.jetstream().publish(subject, record.body, headers=record.headers, timeout=TIMEOUT)
                continue
            # This client writes only UTF-8 into headers. Those of Go and C write any bytes.
            headers, body = parts(message)
            block = b"NATS/1.0\r\n" + b"".join(b"%s: %s\r\n" % header for header in headers) + b"\r\n"
            line = f"HPUB {subject} {answers.subject} {len(block)} {len(block) + len(body)}\r\n"
            await client._send_command(line.encode() + block + body + b"\r\n")
            await client.flush(TIMEOUT)
            answer = json.loads((await answers.next_msg(TIMEOUT)).data)
            assert "error" not in answer, answer
        await client.close()

    asyncio.run(send())


def read_nats(url, stream, count):
    async def read():
        client = await nats.connect(url)
        messages = [await client.jetstream(timeout=TIMEOUT).get_msg(stream, number + 1) for number in range(count)]
        await client.close()
        return messages

    for message in asyncio.run(read()):
        yield http.from_http_event(http.HTTPMessage(message.headers, message.data)), message.headers


def aws(service, url):
    """With all of these given, boto3 asks no other address."""
    return boto3.client(service, "us-east-1", endpoint_url=url, aws_access_key_id="test", aws_secret_access_key="test")


def for_sqs(message):
    """The attributes and the body, without what SQS can't carry."""
    if "event" in message:
        record = encoded(http, message)
        headers, body = [(name.encode(), value.encode()) for name, value in record.headers.items()], record.body
    else:
        headers, body = parts(message)
    attributes = {}
    for name, value in headers:
        if value and re.fullmatch(rb"[A-Za-z0-9_-]+", name):
            text = value.decode(errors="surrogateescape")
            typed = {"DataType": "Binary", "BinaryValue": value} if NOT_FOR_SQS.search(text) else None
            attributes[name.decode()] = typed or {"DataType": "String", "StringValue": text}
    return attributes, NOT_FOR_SQS.sub("?", body.decode(errors="replace")) or "?"


def send_sqs(url, queue, messages, _settings):
    sqs = aws("sqs", url)
    queue = sqs.get_queue_url(QueueName=f"{queue}.fifo")["QueueUrl"]
    for attributes, body in map(for_sqs, messages):
        ids = {"MessageGroupId": "python", "MessageDeduplicationId": str(uuid.uuid4())}
        sqs.send_message(QueueUrl=queue, MessageBody=body, MessageAttributes=attributes, **ids)


def send_sns(url, topic, messages, _settings):
    sns = aws("sns", url)
    for attributes, body in map(for_sqs, messages):
        ids = {"MessageGroupId": "python", "MessageDeduplicationId": str(uuid.uuid4())}
        arn = f"arn:aws:sns:us-east-1:123456789012:{topic}.fifo"
        sns.publish(TopicArn=arn, Message=body, MessageAttributes=attributes, **ids)


def send_eventbridge(url, bus, messages, _settings):
    events = aws("events", url)
    for message in messages:
        entry = {"Source": "python", "DetailType": message["event"]["type"], "Detail": json.dumps(message["data"])}
        assert events.put_events(Entries=[{"EventBusName": bus, **entry}])["FailedEntryCount"] == 0


def read_sqs(url, queue, count):
    """Also what SNS and EventBridge have sent to the queue."""
    sqs = aws("sqs", url)
    [queue] = sqs.list_queues(QueueNamePrefix=queue)["QueueUrls"]
    for _ in range(count):
        [message] = sqs.receive_message(QueueUrl=queue, MessageAttributeNames=["All"], WaitTimeSeconds=20)["Messages"]
        sqs.delete_message(QueueUrl=queue, ReceiptHandle=message["ReceiptHandle"])
        body, outer = message["Body"], json.loads(message["Body"])
        headers = {name: value["StringValue"] for name, value in message.get("MessageAttributes", {}).items()}
        if "TopicArn" in outer:
            body = outer["Message"]
            headers = {name: value["Value"] for name, value in outer["MessageAttributes"].items()}
        elif "detail" in outer:
            body, headers = json.dumps(outer["detail"]), json.loads(outer["detail"]["outboxheaders"])
        structured = http.HTTPMessage({"content-type": "application/cloudevents+json"}, body.encode())
        yield http.from_http_event(structured), headers


def main():
    broker, url, destination = sys.argv[1:]
    send, read = {
        "eventbridge": (send_eventbridge, read_sqs),
        "kafka": (send_kafka, read_kafka),
        "nats": (send_nats, read_nats),
        "rabbitmq": (send_rabbitmq, read_rabbitmq),
        "sns": (send_sns, read_sqs),
        "sqs": (send_sqs, read_sqs),
    }[broker]
    request, answer = json.load(sys.stdin), []
    if "send" in request:
        send(url, destination, request["send"], request["settings"])
    else:
        for event, headers in read(url, destination, request["read"]):
            answer.append({"event": event.get_attributes(), "data": event.get_data(), "headers": headers})
    json.dump(answer, sys.stdout, default=str)


main()
