FROM debian-nginx
RUN rm -r /etc/nginx/sites-enabled /var/www/html/* && echo '{"name": "shop"}' >/var/www/html/about.json
STOPSIGNAL SIGQUIT
CMD ["nginx", "-e", "stderr"]
