FROM localhost/base
COPY --chown=1000 . /app
WORKDIR /app
USER 1000
CMD ["/usr/bin/python3", "-m", "flask", "run"]
