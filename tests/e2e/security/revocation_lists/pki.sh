# shellcheck shell=bash
# Functions that run OpenSSL CAs in the current directory. Each NAME has the files NAME.pem and NAME.key.

set -euo pipefail

# request NAME COMMON_NAME [OPTION...]
request() {
    openssl req -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout "$1.key" -subj "/CN=$2" "${@:3}"
}

# root NAME [OPTION...]
root() {
    request "$1" "$1" -x509 -out "$1.pem" "${@:2}"
}

# intermediate CA NAME [COMMON_NAME]
intermediate() {
    request "$2" "${3:-$2}" |
        openssl x509 -req -CA "$1.pem" -CAkey "$1.key" -out "$2.pem" -extfile <(echo basicConstraints=critical,CA:true)
}

# client CA NAME [OPTION...]
client() {
    request "$2" "$2" |
        openssl x509 -req -CA "$1.pem" -CAkey "$1.key" -out "$2.pem" -extfile <(echo extendedKeyUsage=clientAuth) "${@:3}"
}

# ca NAME OPTION...
ca() {
    touch "$1.index"
    cat > "$1.cnf" << END
[own]
database = $1.index
default_md = sha256
default_crl_days = 30
[version2]
authorityKeyIdentifier = keyid
[delta]
2.5.29.27 = critical,ASN1:INTEGER:1
[indirect]
issuingDistributionPoint = critical,indirectCRL:TRUE
[only_cas]
issuingDistributionPoint = critical,onlyCA:TRUE
[partition]
issuingDistributionPoint = critical,fullname:URI:urn:partition:1,onlyuser:TRUE
[unknown]
1.2.3.4 = critical,ASN1:NULL
END
    openssl ca -config "$1.cnf" -name own -cert "$1.pem" -keyfile "$1.key" "${@:2}"
}

# revoke CA NAME [OPTION...]
revoke() {
    ca "$1" -revoke "$2.pem" "${@:3}"
}

# list CA [OPTION...] prints a list, which is version 1 unless it has extensions.
list() {
    ca "$1" -gencrl "${@:2}"
}

# expired CA [OPTION...]
expired() {
    list "$@" -crl_lastupdate 20200101000000Z -crl_nextupdate 20200201000000Z
}

der() {
    openssl crl -outform der
}

# Replaces clients.crl with the standard input, by swapping a link to a directory as Kubernetes does.
deploy() {
    local version
    version=$(mktemp -d ..version.XXXXXX)
    cat > "$version/clients.crl"
    ln -s "$version" ..next
    mv -T ..next ..data
    [ -L clients.crl ] || ln -s ..data/clients.crl clients.crl
}
