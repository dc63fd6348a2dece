# One image, one binary, any role (docs/operations/deployment.md):
#   docker build -t quoring --build-arg QUORING_COMMIT=$(git rev-parse --short HEAD) .
#   docker run -p 127.0.0.1:8080:8080 -v quoring:/data quoring
# deploy/image also builds it where no image can be pulled.

ARG BUILDER=rust:1.100.1-bookworm
FROM ${BUILDER} AS build
RUN apt-get update \
    && apt-get install -y --no-install-recommends libclang-dev \
    && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
# The sources come without their repository, so only this tells the binary its commit.
ARG QUORING_COMMIT
RUN cargo build --release --locked --bin quoring
RUN deploy/rootfs target/release/quoring /out

FROM scratch AS runtime
COPY --from=build /out/root /
COPY --from=build --chown=65532:65532 /out/owned /
# By number, so that Kubernetes can check runAsNonRoot.
USER 65532:65532
ENV PATH=/usr/bin QUORING_SERVER=http://127.0.0.1:8080
# The names by which other containers usually reach it.
ENV QUORING_ALLOWED_HOSTS=quoring,host.docker.internal
VOLUME /data
WORKDIR /data
EXPOSE 8080
HEALTHCHECK --interval=10s --start-period=60s CMD ["quoring", "health"]
ENTRYPOINT ["quoring"]
CMD ["serve", "8080", "/data/node", "--listen", "0.0.0.0", "--advertise", "localhost:8080"]
