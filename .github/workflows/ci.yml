name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "0 5 * * 1" # new advisories, and sites that have moved

permissions:
  contents: read

jobs:
  tests:
    runs-on: ubuntu-latest
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the tests build the last release
      - uses: taiki-e/install-action@nextest
      - uses: actions/setup-java@v6
        with: { distribution: temurin, java-version: 25 }
      - uses: Swatinem/rust-cache@v2
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 # for tests/system/containers
      - run: bash .ci/run

  databases:
    name: ${{ matrix.image }}
    runs-on: ubuntu-latest
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        include: # docs/databases.md promises them
          - { store: mysql, image: "mysql:8.4" }
          - { store: mysql, image: "mariadb:10.6" }
          - { store: mysql, image: "mariadb:11.8" }
          - { store: postgres, image: "postgres:13" }
          - { store: postgres, image: "postgres:18" }
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # the tests build the last release
      - uses: taiki-e/install-action@nextest
      - uses: Swatinem/rust-cache@v2
      - run: |
          store=${{ matrix.store }}
          export "OUTBOX_TEST_${store^^}_IMAGE=${{ matrix.image }}"
          # The checks below run this area on MySQL and PostgreSQL.
          if [[ ${{ matrix.image }} = mariadb:* ]]; then ./scripts/test.sh databases "::$store"; fi
          ./scripts/test.sh upgrade "::$store"

  checks:
    name: ${{ matrix.check }}
    runs-on: ubuntu-latest
    strategy:
      fail-fast: false
      matrix:
        include:
          - { check: readme }
          - { check: repeats, tool: nextest }
          - { check: seeds, tool: nextest }
          - { check: handlers, tool: nextest }
          - { check: saves, tool: nextest }
          - { check: models, tool: nextest }
          - { check: interleavings, tool: nextest }
          - { check: interruptions, tool: nextest }
          - { check: debezium, tool: nextest, java: true }
          - { check: mysql, tool: nextest } # the machine has conda for these four
          - { check: postgres, tool: nextest }
          - { check: mongodb, tool: nextest }
          - { check: rabbitmq, tool: nextest, java: true }
          - check: manual
          - check: apalis
          - check: generated
          - check: features
          - { check: licences, tool: cargo-deny }
          - { check: advisories, tool: cargo-deny }
          - check: msrv
          - check: oldest
          - check: newest
          - check: outside # the machine has PostgreSQL, and Docker for MariaDB
          - check: providers # with Docker for NATS and RabbitMQ
          - check: drivers
          - check: parallel
          - check: packages
          - check: docsrs
          - { check: spelling, tool: typos }
          - { check: links, tool: lychee }
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0 # manual reads the last release
      - uses: taiki-e/install-action@v2
        if: matrix.tool
        with:
          tool: ${{ matrix.tool }}
      - uses: actions/setup-java@v6
        if: matrix.java
        with: { distribution: temurin, java-version: 25 }
      - uses: Swatinem/rust-cache@v2
        with:
          key: ${{ matrix.check }}
      - run: sudo sysctl kernel.apparmor_restrict_unprivileged_userns=0 # for tests/system/containers
      - run: ./scripts/checks.sh ${{ matrix.check }}
