FROM debian-redis
RUN install --directory --owner redis --group redis /data
COPY start-queue /usr/local/bin/
WORKDIR /data
USER redis
EXPOSE 6379
CMD ["start-queue"]
