# A web server without a base image. Copy a static busybox beside this file first.
FROM scratch
COPY busybox /bin/busybox
COPY index.html /www/index.html
USER 1000:1000
CMD ["busybox", "httpd", "-f", "-vv", "-p", "8080", "-h", "/www"]
