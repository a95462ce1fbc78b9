logger:
  enable: true
  level: info
  format: compact
  override_filter: <%= get_env(name="LOG_FILTER", default="info") %>
server:
  port: <%= get_env(name="PORT", default="5150") %>
  binding: 127.0.0.1
  host: http://localhost
workers:
  mode: BackgroundAsync
mailer:
  smtp:
    enable: true
    host: 127.0.0.1
    port: <%= get_env(name="SMTP_PORT", default="1025") %>
    secure: false
database:
  uri: <%= get_env(name="DATABASE_URL", default="sqlite://loco_app.sqlite?mode=rwc") %>
  enable_logging: false
  connect_timeout: <%= get_env(name="DB_CONNECT_TIMEOUT", default="10000") %>
  idle_timeout: 500
  min_connections: 1
  max_connections: 1
  auto_migrate: true
auth:
  jwt:
    secret: T25seUZvclRoaXNFeGFtcGxl # only for this example
    expiration: 86400
    location:
      from: Cookie
      name: token
initializers:
  outbox:
    relay: <%= get_env(name="OUTBOX_RELAY", default="true") %>
    lease: <%= get_env(name="OUTBOX_LEASE", default="30s") %>
