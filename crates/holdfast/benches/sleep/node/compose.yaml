name: node
x-holdfast: { sleep_after: 1s }

services:
  web:
    image: docker.io/library/debian:12-slim
    container_name: node
    command: node /srv/app.js
    environment: { NODE_PATH: /usr/share/nodejs }
    ports: ["8080:3000"]
    volumes: ["./app.js:/srv/app.js:ro"]
