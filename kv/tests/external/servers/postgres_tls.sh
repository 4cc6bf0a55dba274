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

# scoped NAME EXTENSION LINE...
# A list of the kit's authority. The lines are the section `scope`, to which the extension may refer.
scoped() {
    name=$1 extension=$2
    shift 2
    printf '%s\n' '[extensions]' "$extension" '[scope]' "$@" | cat config - >scoped-config
    list "$name" ca -config scoped-config -crlexts extensions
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

# Each file takes time to make, so a test names the further set that it needs.
case ${1-} in
constraints)
    issue constrained-unnamed one.db.test server constrained basicConstraints=CA:FALSE
    issue constrained-address one.db.test server constrained subjectAltName=IP:192.0.2.1
    issue constrained-named server server constrained subjectAltName=DNS:elsewhere.test
    issue constrained-common one.elsewhere.test server constrained basicConstraints=CA:FALSE
    for name in unnamed address named common; do cat constrained.pem >>constrained-$name.pem; done
    cat constrained.pem ca.pem >constrained-and-ca.pem
    ;;
issuers)
    issuers='no-authority short below-short old-root usage-root'
    for name in $issuers; do cp client.key "$name.key"; done
    issue no-authority 'No CA' no-authority self basicConstraints=CA:FALSE
    issue short 'Short CA' short self $authority,pathlen:0
    issue below-short 'CA below the short CA' below-short short $authority
    issue old-root 'Old CA' old-root self ''
    issue usage-root 'CA by its key usage' usage-root self keyUsage=keyCertSign
    for signer in $issuers; do
        issue "old-by-$signer" localhost server "$signer" ''
        issue "new-by-$signer" localhost server "$signer" subjectAltName=DNS:localhost
    done
    for age in old new; do cat below-short.pem >>$age-by-below-short.pem; done
    issue new-self-signed localhost server self 'basicConstraints=CA:FALSE subjectAltName=DNS:localhost'
    ;;
usages)
    issue signer localhost server ca "$authority keyUsage=keyCertSign,cRLSign"
    issue signer-self-signed localhost server self "$authority keyUsage=keyCertSign,cRLSign"
    issue signer-and-server localhost server ca "$authority keyUsage=keyCertSign,digitalSignature"
    ;;
sha512)
    openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-384 -out p384.key
    issue p384 'P-384 CA' p384 self $authority
    issue sha512-by-p256 server server ca subjectAltName=DNS:localhost -sha512
    issue sha512-by-p384 server server p384 subjectAltName=DNS:localhost -sha512
    ;;
scopes)
    issue in-part-1 localhost server ca crlDistributionPoints=URI:http://lists.test/1
    point=issuingDistributionPoint=critical,@scope
    scoped authorities $point onlyCA=TRUE
    scoped servers $point onlyuser=TRUE
    scoped reasons $point onlysomereasons=keyCompromise
    for part in 1 2; do scoped part-$part $point fullname=URI:http://lists.test/$part; done
    scoped delta 2.5.29.27=critical,ASN1:INTEGER:1
    scoped unknown 1.2.3.4=critical,ASN1:NULL
    for name in servers part-1 part-2; do cat authorities.crl >>$name.crl; done
    ;;
esac
chmod 644 ./*
