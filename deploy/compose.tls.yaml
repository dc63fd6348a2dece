# Runs the cluster of compose.yaml over TLS, with the files in ./tls (docs/operations/deployment.md):
#   QUORING_SCHEME=https docker compose -f compose.yaml -f deploy/compose.tls.yaml up --build --wait

x-tls: &tls
  environment:
    - QUORING_TLS_CERT=/tls/node.pem
    - QUORING_TLS_KEY=/tls/node.key
    - QUORING_TLS_CA=/tls/ca.pem
    - QUORING_CA=/tls/ca.pem
  # Each file is mounted separately, so that the CA's key stays out of the containers.
  volumes:
    - ${QUORING_TLS_DIR:-./tls}/node.pem:/tls/node.pem:ro
    - ${QUORING_TLS_DIR:-./tls}/node.key:/tls/node.key:ro
    - ${QUORING_TLS_DIR:-./tls}/ca.pem:/tls/ca.pem:ro

services:
  coordinator-1: *tls
  coordinator-2: *tls
  coordinator-3: *tls
  worker-1: *tls
  worker-2: *tls
  worker-3: *tls
