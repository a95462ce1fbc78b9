# shellcheck shell=bash
# shellcheck disable=SC2154 # servers.sh sets the variables
# An emulator of Amazon SNS and EventBridge. tests/brokers/clients/requirements.txt has its version.

moto_title() { echo moto; }
moto_usual_port() { echo 5000; }
moto_image() { echo "${OUTBOX_TEST_MOTO_IMAGE:-motoserver/moto:latest}"; }
moto_conda() { echo python "$python_version"; }
moto_needs() { echo "Python $python_version with venv and its headers"; }
moto_is_installed() { has_python; }
moto_url() { echo "http://127.0.0.1:$port"; }
moto_is_ready() { replies 'GET /moto-api/ HTTP/1.1\r\nhost: 127.0.0.1\r\n\r\n'; }

prepare_moto() { moto_python=$(bash "$here/servers/python.sh"); }
# As the caller, because its Python is in the caller's cache.
serve_moto() {
  cd "$directory" && exec "$moto_python" -m moto.server --host 127.0.0.1 --port "$port"
}
contain_moto() { # IMAGE
  contain 5000 "$1"
}
