#!/bin/sh
# Adds to the kit's certificates, in the current directory, those that only OpenSSL makes, and revocation lists.
set -eu
printf '%s\n' '[ca]' default_ca=own '[own]' database=index default_md=sha256 '[req]' distinguished_name=name '[name]' >config
: >index

# issue NAME COMMON_NAME KEY ISSUER EXTENSIONS OPTION...
# Without extensions the certificate is X.509 version 1, up to OpenSSL 3.1.
issue() {
    name=$1 common_name=$2 key=$3 issuer=$4 extensions=$5
    shift 5
    if [ -n "$extensions" ]; then
        echo "$extensions" | tr ' ' '\n' >extensions
        set -- -extfile extensions "$@"
    fi
    if [ "$issuer" = self ]; then set -- -key "$key.key" "$@"; else set -- -CA "$issuer.pem" -CAkey "$issuer.key" "$@"; fi
    openssl req -new -config config -key "$key.key" -subj "/CN=$common_name" | openssl x509 -req -out "$name.pem" "$@"
}

# list NAME ISSUER OPTION...
list() {
    name=$1 issuer=$2
    shift 2
    openssl ca -config config -gencrl -crldays 1 -cert "$issuer.pem" -keyfile "$issuer.key" -out "$name.crl" "$@"
}

authority=basicConstraints=critical,CA:TRUE
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out p521.key
openssl genpkey -algorithm RSA -out rsa.key
for name in middle constrained namesake; do cp client.key $name.key; done
issue p521 localhost p521 self $authority
issue rsa 'RSA CA' rsa self $authority
issue namesake 'Test CA' namesake self $authority
issue middle 'Middle CA' middle ca $authority
issue constrained 'Constrained CA' constrained ca "$authority nameConstraints=permitted;DNS:elsewhere.test"

issue version-1 tester client ca ''
issue wildcard '*.db.test' server ca basicConstraints=CA:FALSE
issue address 127.0.0.1 server ca subjectAltName=DNS:db.test
issue below-p521 server server p521 subjectAltName=DNS:localhost
issue pss server server rsa subjectAltName=DNS:localhost -sha384 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
issue marked localhost server ca $authority
issue marked-for-clients localhost server ca "$authority extendedKeyUsage=clientAuth"
issue old localhost server ca ''
issue old-expired localhost server ca '' -days -1
issue old-self-signed localhost server self ''
for issuer in middle constrained namesake client; do
    issue old-below-$issuer localhost server $issuer ''
    cat $issuer.pem >>old-below-$issuer.pem
done

list empty ca
list middle middle
list namesake namesake
list stale ca -crl_lastupdate 20200101000000Z -crl_nextupdate 20210101000000Z
for name in server middle; do openssl ca -config config -cert ca.pem -keyfile ca.key -revoke $name.pem; done
list revoked ca
openssl crl -in revoked.crl -outform DER -out revoked.der
cp revoked.crl "$(openssl crl -in revoked.crl -noout -hash).r0"
for name in empty revoked; do cat middle.crl $name.crl >middle-and-$name.crl; done
chmod 644 ./*
