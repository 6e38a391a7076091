# The app of holdfast.toml as a Compose file:
#   DB_PASSWORD=… SECRET_KEY=… holdfast apply -f compose.yaml --allow DB_PASSWORD --allow SECRET_KEY
name: shop

x-django: &django
  build: .
  env_file: shop.env
  environment:
    DATABASE_URL: postgres://shop:${DB_PASSWORD:?}@db/shop
    SECRET_KEY: ${SECRET_KEY:?}
  volumes:
    - ./local.ini:/etc/shop/local.ini:ro

x-after-migration: &after-migration
  restart: unless-stopped
  depends_on:
    migrate:
      condition: service_completed_successfully
    redis:
      condition: service_started

services:
  web:
    <<: [*django, *after-migration]
    ports:
      - "8000:8000"

  worker:
    <<: [*django, *after-migration]
    command: python3 -m celery --app shop.tasks worker --concurrency 1

  migrate:
    <<: *django
    command: python3 manage.py migrate
    depends_on:
      db:
        condition: service_healthy

  db:
    image: postgres:17
    restart: unless-stopped
    environment:
      POSTGRES_USER: shop
      POSTGRES_PASSWORD: ${DB_PASSWORD:?}
    healthcheck:
      test: ["CMD-SHELL", "pg_isready -h 127.0.0.1 -U $$POSTGRES_USER"]
      interval: 2s
      retries: 30
    volumes:
      - data:/var/lib/postgresql/data

  redis:
    image: redis:7
    restart: unless-stopped

volumes:
  data:
    x-holdfast: { size: 1Gi }
