#!/bin/sh
# Writes the test certificates into the current directory. They are valid from 2020 to 2120.
set -eu
work=$(mktemp -d)
trap 'rm -r "$work"' EXIT
printf '%s\n' '[ca]' default_ca=own '[own]' "database=$work/index" "new_certs_dir=$work" rand_serial=yes default_md=sha256 \
    unique_subject=no policy=names '[names]' commonName=supplied >"$work/config"
: >"$work/index"

# issue FILE COMMON_NAME KEY ISSUER EXTENSION...
issue() {
    file=$1 name=$2 key=$3 issuer=$4
    shift 4
    [ -e "$key" ] || openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out "$key"
    openssl req -new -key "$key" -subj "/CN=$name" -out "$work/request"
    printf '%s\n' "$@" >"$work/extensions"
    if [ "$issuer" = self ]; then set -- -selfsign -keyfile "$key"; else set -- -cert ca.pem -keyfile "$work/ca"; fi
    openssl ca -batch -notext -config "$work/config" -startdate 20200101000000Z -enddate 21200101000000Z \
        -extfile "$work/extensions" -in "$work/request" -out "$file.pem" "$@"
}

authority=basicConstraints=critical,CA:TRUE
issue ca 'Test CA' "$work/ca" self $authority keyUsage=keyCertSign
issue other-ca 'Other test CA' "$work/other" self $authority keyUsage=keyCertSign
issue server server server.key ca subjectAltName=DNS:localhost,IP:127.0.0.1,IP:::1 extendedKeyUsage=serverAuth,clientAuth
issue wrong-name localhost server.key ca subjectAltName=DNS:elsewhere.test extendedKeyUsage=serverAuth,clientAuth
issue common-name localhost server.key ca extendedKeyUsage=serverAuth
issue self-signed localhost server.key self $authority
issue client tester client.key ca extendedKeyUsage=clientAuth
# Without extensions, OpenSSL 3.0 issues X.509 version 1.
openssl req -new -key client.key -subj /CN=tester | openssl x509 -req -days 34000 -CA ca.pem -CAkey "$work/ca" -out version-1.pem
