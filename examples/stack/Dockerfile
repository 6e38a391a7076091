FROM debian:12-slim
RUN apt-get update && apt-get install -y --no-install-recommends \
    python3-django python3-celery python3-psycopg2 python3-redis gunicorn
WORKDIR /app
COPY manage.py .
COPY shop shop
ENV DJANGO_SETTINGS_MODULE=shop.settings
USER nobody
CMD ["gunicorn", "--bind", "0.0.0.0:8000", "django.core.wsgi:get_wsgi_application()"]
