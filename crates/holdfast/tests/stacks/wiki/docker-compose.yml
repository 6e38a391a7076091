version: "3.8"

services:
  init:
    build: .
    command: init.sh
    restart: "no"
    env_file:
      - admin.env
    volumes:
      - museum:/museum
      - ./home.md:/seed/home.md:ro

  fossil:
    build: .
    restart: always
    ports:
      - "${PORT:-8080}:8080"
    volumes:
      - museum:/museum
    depends_on:
      init:
        condition: service_completed_successfully

volumes:
  museum:
    x-holdfast: { size: 256Mi }

x-holdfast:
  deploy: { stable: 2s }
