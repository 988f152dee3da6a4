FROM debian-postgres
RUN ln -s /usr/lib/postgresql/*/bin/* /usr/local/bin/
COPY start-db /usr/local/bin/
ENV PGDATA=/data PASSWORD_FILE=/run/secrets/password
STOPSIGNAL SIGINT
EXPOSE 5432
CMD ["start-db"]
