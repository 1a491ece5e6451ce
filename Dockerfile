# An image of the demo project. The web, worker and beat services run it with different commands.
FROM python:3.15-slim
# DEBUG is off by default, so the container does not start without DJANGO_SECRET_KEY.
ENV PYTHONUNBUFFERED=1 PYTHONDONTWRITEBYTECODE=1 DEBUG=false
WORKDIR /app
COPY pyproject.toml README.md LICENSE requirements.txt constraints.txt ./
COPY webhooks_app webhooks_app
RUN pip install --no-cache-dir --disable-pip-version-check --root-user-action ignore -r requirements.txt
COPY manage.py ./
COPY project project
# The base image and an editable installation have no bytecode, and the processes cannot write any.
RUN python -m compileall -q -x '/(idlelib|site-packages|test|tkinter)/' /usr/local/lib/python3.15 /app
# data/ holds files that are generated in development. Production reads its configuration from the environment.
RUN useradd --system --uid 10001 --no-create-home app && mkdir data && chown app data
USER app
EXPOSE 8000
CMD ["gunicorn", "project.served", "--bind=0.0.0.0:8000", "--workers=2", "--threads=8", "--no-control-socket"]
