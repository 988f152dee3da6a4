FROM debian-python
RUN groupadd --gid 2000 crew && useradd --uid 1000 --groups crew --create-home alice \
    && install -d -o alice -g crew -m 750 /seeded && echo image >/seeded/file \
    && install -d -g crew -m 2775 /crew \
    && install -m 4755 /usr/bin/id /usr/local/bin/id-as-root \
    && mkdir /replaced /covered && touch /replaced/old /covered/old \
    && echo linked >/first && ln /first /second && ln -s /first /absolute
RUN rm -r /replaced /etc/issue && mkdir /replaced && touch /replaced/new
COPY agent.py /
ENV FROM_IMAGE=image OVERRIDDEN=image
WORKDIR /srv
ENTRYPOINT ["python3", "-S", "/agent.py"]
CMD ["default"]
