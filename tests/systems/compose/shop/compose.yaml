name: shop

x-app: &app
  image: shop-app
  build: app
  networks: [back]
  secrets: [password]
  env_file: app.env

services:
  proxy:
    build: proxy
    restart: always
    ports: ["8080:80"]
    networks: [front]
    volumes: ["./proxy/nginx.conf:/etc/nginx/nginx.conf:ro"]
    depends_on: [app]

  app:
    <<: *app
    restart: always
    networks: [front, back]
    environment:
      BUG: ${BUG:-}
    volumes: ["./tests:/app/tests:ro"]
    depends_on: &stores
      migrate: { condition: service_completed_successfully }
      queue: { condition: service_healthy }

  worker:
    <<: *app
    command: python3 shop.py work
    restart: on-failure
    environment:
      BUG: ${BUG:-}
    depends_on: *stores

  migrate:
    <<: *app
    command: python3 shop.py migrate
    depends_on:
      db: { condition: service_healthy }

  db:
    build: db
    restart: always
    networks: [back]
    secrets: [password]
    volumes: ["orders:/data"]
    healthcheck:
      test: pg_isready --host db --username shop --dbname postgres
      interval: 10s
      retries: 30

  queue:
    build: queue
    restart: always
    networks: [back]
    volumes: ["jobs:/data"]
    healthcheck:
      test: [CMD, redis-cli, ping]
      interval: 10s
      retries: 30

networks:
  front:
  back:

volumes:
  orders:
  jobs:

secrets:
  password:
    file: password.txt
