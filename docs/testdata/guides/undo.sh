start_server
# The page shows exact revisions, so the runner must not write its lock and its status record.
muster ctl quota set /muster/backup/ --keys 0
muster backup run --to backups --unencrypted --interval 1s > runner.log 2>&1 &
runner=$!
eventually compgen -G 'backups/*/base/*.gz'
muster ctl put /shop/limits/cart 50
muster ctl put /shop/limits/orders 5
printf 'port: 8080\ndebug: false\n' | muster ctl put /shop/settings.yaml
printf 'port: 8080\ndebug: true\n' | muster ctl put /shop/settings.yaml
muster ctl put /shop/leader web-1 --lease "$(muster ctl lease grant 3600 | cut -d ' ' -f 2)"
#: before undo /shop/limits/ --to 4
eventually muster ctl undo /shop/ --to 4 --from backups
kill $runner; wait $runner
muster ctl del /shop/limits/cart
muster ctl compaction 9
