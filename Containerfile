# An image of the dfs server. Build it in the unpacked release archive, which has the programs in
# bin/. docs/guide/install.md describes the accounts and the first invitation.

# Any image with glibc 2.28 or newer and a shell. Buckets over HTTPS also need CA certificates.
ARG BASE=debian:12-slim
FROM $BASE

COPY bin/dfs bin/dfs-server /usr/local/bin/
RUN install -d -o 7440 -g 7440 -m 0700 /var/lib/dfs

# A number, because the operator replaces /etc/passwd with the accounts of the file system's users.
USER 7440:7440
VOLUME /var/lib/dfs
EXPOSE 7440

# The server's user needs no login.
HEALTHCHECK --start-period=60s CMD ["dfs", "health"]
ENTRYPOINT ["dfs-server", "--data", "/var/lib/dfs", "--listen", "0.0.0.0:7440"]
