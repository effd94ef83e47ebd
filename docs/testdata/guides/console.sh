# The browser has the CA file that the command names, and no certificate.
register_elsewhere web web-1 10.0.0.12
url=$(muster ctl console 2> notes) || exit
member=${url%/console/*}
browser() { curl -sS --cacert "$(grep -o '/[^ ]*ca\.crt' notes)" -w ' %{http_code}' "$@"; }
log_in() { browser "$member/v1/console/login" -d "{\"code\": \"${url##*=}\"}"; }

expect '<html.* 200$' 'browser "$url"'
expect ' 401$' 'browser "$member/v1/inspect/keys"'
answer=$(log_in)
token=$(jq -er .token <<< "${answer% *}") || exit
expect ' 410$' log_in
visit() { browser -H "Authorization: $token" "$member/$1" "${@:2}"; }
expect "$(printf greeting | base64).* 200$" 'visit v1/inspect/keys'
expect '10.0.0.12.* 200$' 'visit v1/services/web'
expect ' 200$' "visit v3/kv/put -H 'Muster-Bytes: text' -d '{\"key\": \"greeting\", \"value\": \"edited\"}'"
expect 'client:anne' 'muster ctl explain key greeting'
