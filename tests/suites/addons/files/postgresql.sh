#!/bin/bash
# In the place of Bitnami's entry point: initializes the database once, then runs it.
set -euo pipefail
if [ ! -f "$PGDATA/PG_VERSION" ]; then
  initdb --username=postgres --pwfile="$POSTGRES_PASSWORD_FILE" --auth=scram-sha-256
  echo 'host all all all scram-sha-256' >>"$PGDATA/pg_hba.conf"
fi
# fsGroup makes the folder writable for the group at every start, which PostgreSQL refuses.
chmod 700 "$PGDATA"
rm -f "$PGDATA/postmaster.pid"
touch /opt/bitnami/postgresql/tmp/.initialized
exec postgres -h '*' -p "$POSTGRESQL_PORT_NUMBER" -k /tmp
