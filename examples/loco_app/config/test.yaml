logger:
  enable: false
  level: info
  format: compact
server:
  port: 5150
  host: http://localhost
workers:
  mode: BackgroundAsync
mailer:
  stub: true
database:
  uri: "sqlite::memory:"
  enable_logging: false
  connect_timeout: 10000
  idle_timeout: 600000
  min_connections: 1
  max_connections: 1
  auto_migrate: true
auth:
  jwt:
    secret: T25seUZvclRoaXNFeGFtcGxl
    expiration: 86400
