FROM debian-python
RUN useradd --uid 1000 shop
WORKDIR /app
COPY shop.py .
USER shop
EXPOSE 8000
CMD ["gunicorn", "--bind=0.0.0.0:8000", "--threads=4", "shop:app"]
