#!/bin/sh
# Adds to the kit's certificates, in the current directory, those that only OpenSSL makes, and revocation lists.
set -eu
printf '%s\n' '[ca]' default_ca=own '[own]' database=index default_md=sha256 crlnumber=number '[req]' distinguished_name=name '[name]' >config
: >index
echo 01 >number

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
issue p521 'P-521 CA' p521 self $authority
issue rsa 'RSA CA' rsa self $authority
issue namesake 'Test CA' namesake self $authority
issue middle 'Middle CA' middle ca $authority
issue constrained 'Constrained CA' constrained ca "$authority nameConstraints=permitted;DNS:elsewhere.test"

issue version-1 tester client ca ''
issue below-p521 server server p521 subjectAltName=DNS:localhost
issue pss server server rsa subjectAltName=DNS:localhost -sha384 -sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest
issue unlisted server server ca subjectAltName=DNS:localhost
issue for-clients server server ca 'subjectAltName=DNS:localhost extendedKeyUsage=clientAuth'
for issuer in middle constrained namesake client; do
    issue below-$issuer server server $issuer subjectAltName=DNS:localhost
    cat $issuer.pem >>below-$issuer.pem
done
cat middle.pem ca.pem >middle-and-ca.pem

list empty ca
grep -v crlnumber config >unnumbered-config
list version-1 ca -config unnumbered-config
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
issuers)
    issuers='no-authority short below-short short-link old-root usage-root'
    for name in $issuers; do cp client.key "$name.key"; done
    issue no-authority 'No CA' no-authority self basicConstraints=CA:FALSE
    issue short 'Short CA' short self $authority,pathlen:0
    issue below-short 'CA below the short CA' below-short short $authority
    issue old-root 'Old CA' old-root self ''
    issue short-link 'Short CA below the old CA' short-link old-root $authority,pathlen:0
    issue usage-root 'CA by its key usage' usage-root self keyUsage=keyCertSign
    for signer in $issuers; do
        issue "new-by-$signer" localhost server "$signer" subjectAltName=DNS:localhost
    done
    cat below-short.pem >>new-by-below-short.pem
    cat short-link.pem old-root.pem >>new-by-short-link.pem
    issue new-self-signed localhost server self 'basicConstraints=CA:FALSE subjectAltName=DNS:localhost'
    ;;
usages)
    issue signer localhost server ca 'subjectAltName=DNS:localhost keyUsage=keyCertSign,cRLSign'
    issue signer-and-server localhost server ca 'subjectAltName=DNS:localhost keyUsage=keyCertSign,digitalSignature'
    ;;
scopes)
    issue in-part-1 localhost server ca crlDistributionPoints=URI:http://lists.test/1
    point=issuingDistributionPoint=critical,@scope
    scoped authorities $point onlyCA=TRUE fullname=URI:http://lists.test/1
    scoped servers $point onlyuser=TRUE
    scoped reasons $point onlysomereasons=keyCompromise
    for part in 1 2; do scoped part-$part $point fullname=URI:http://lists.test/$part; done
    scoped delta 2.5.29.27=critical,ASN1:INTEGER:1
    scoped unknown 1.2.3.4=critical,ASN1:NULL
    for name in part-1 part-2; do cat authorities.crl >>$name.crl; done
    ;;
esac
chmod 644 ./*
