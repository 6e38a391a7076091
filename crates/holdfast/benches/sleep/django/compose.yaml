# Without health checks: podman-compose 1.0 would not wait for them.
name: django
x-holdfast: { sleep_after: 1s }

services:
  web:
    image: docker.io/library/debian:12-slim
    command: [sh, -c, "date +%s.%N >/dev/shm/began && exec gunicorn --bind 0.0.0.0:8000 --chdir /srv app:application"]
    ports: ["8080:8000"]
    volumes: ["./app.py:/srv/app.py:ro"]
    depends_on: [db]
  db:
    image: docker.io/library/postgres:17
    expose: ["5432"]
    environment: { POSTGRES_USER: shop, POSTGRES_PASSWORD: only-for-this-bench }
    volumes: ["data:/var/lib/postgresql/data"]

volumes:
  data:
    x-holdfast: { size: 256Mi }
