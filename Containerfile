# A node image with Python and HeroCtl, and no shell. See "In containers" in docs/how-to/install.md.
#   podman build --format docker -t heroctl .        docker build -t heroctl -f Containerfile .
# Podman needs --format docker, because its default format does not support HEALTHCHECK.
# Both stages need the same Python version, because the second runs code compiled in the first.
ARG BUILD=docker.io/library/python:3.13-trixie
ARG RUN=gcr.io/distroless/python3-debian13:nonroot

FROM ${BUILD} AS build
COPY . /source
RUN python3 -m pip install --target /image/opt/heroctl --constraint /source/requirements.lock /source
# Remove debug symbols, and botocore's data for the 400 services other than S3 and authentication.
RUN find /image -name '*.so' -exec strip --strip-unneeded {} + \
 && find /image/opt/heroctl/botocore/data -mindepth 1 -maxdepth 1 -type d \
      ! -name s3 ! -name signin ! -name 'sso*' ! -name sts -exec rm -r {} + \
 && sed -i '1c #!/usr/bin/python3' /image/opt/heroctl/bin/heroctl \
 && install -D -m 644 /source/examples/deploy/container.yaml /image/etc/heroctl/server.yaml \
 && install -d -m 700 -o 65532 -g 65532 /image/var/lib/heroctl

FROM ${RUN}
COPY --from=build /image /
ENV PATH=/opt/heroctl/bin:/usr/bin PYTHONPATH=/opt/heroctl HEROCTL_NODE=node-1 CREDENTIALS_DIRECTORY=/run/secrets
USER 65532:65532
VOLUME /var/lib/heroctl
EXPOSE 7100 7101
HEALTHCHECK --start-period=60s CMD ["heroctl", "status"]
ENTRYPOINT ["heroctl"]
CMD ["server"]
