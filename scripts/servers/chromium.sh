# shellcheck shell=bash
# A driver that opens a browser for each test. The URL is that of the driver.

chromium_title() { echo 'Chromium with chromedriver'; }
chromium_usual_port() { echo 9515; }
chromium_image() { has_host_network && echo "${OUTBOX_TEST_CHROMIUM_IMAGE:-debian:stable-slim}"; }
chromium_packages() {
  echo chromium chromium-driver
  if grep -qx ID=debian /etc/os-release; then echo chromium-headless-shell; fi
}
chromium_is_installed() {
  tool chromedriver >/dev/null &&
    { tool chromium || tool chromium-browser || tool google-chrome || [ -d '/Applications/Google Chrome.app' ]; } >/dev/null
}
# The headless shell is the same engine without Chromium's own interface, and needs much less processor time.
chromium_url() {
  local shell=
  [ -n "$container" ] || shell=$(tool chromium-headless-shell) || :
  echo "http://127.0.0.1:$port${shell:+?browser=$shell}"
}
chromium_is_ready() { replies 'GET /status HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n'; }

prepare_chromium() { :; }
serve_chromium() {
  exec "${as[@]}" "$(tool chromedriver)" "--port=$port"
}
contain_chromium() { # IMAGE
  # In the network of this machine, where the tests serve their pages.
  PORT=$port "$engine" run --detach --name "$container" --network host --shm-size 1g -e PORT "$1" sh -c \
    'apt-get update && apt-get install -y --no-install-recommends chromium chromium-driver && exec chromedriver --port=$PORT'
}
