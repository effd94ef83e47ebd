start_server
unset MUSTER_ENROLL_TOKEN
muster ctl del /shop/ --prefix
revision() { muster ctl get /shop/ -w json | jq .header.revision; }
muster backup run --to backups --unencrypted --interval 1s > runner.log 2>&1 &
runner=$!
eventually compgen -G 'backups/*/base/*.gz'
muster ctl put /shop/limits/cart 50
muster ctl put /shop/limits/orders 5
printf 'port: 8080\ndebug: false\n' | muster ctl put /shop/settings.yaml
rev=$(revision)
printf 'port: 8080\ndebug: true\n' | muster ctl put /shop/settings.yaml
muster ctl put /shop/leader web-1 --lease "$(muster ctl lease grant 3600 | cut -d ' ' -f 2)"
#: before undo /shop/limits/ --to
eventually muster ctl undo /shop/ --to "$rev" --from backups
kill $runner; wait $runner
muster ctl del /shop/limits/cart
muster ctl compaction "$(revision)"
