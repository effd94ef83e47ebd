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
#: after import shop.keys
if $secure; then
  echo 127.0.0.1 other > /etc/hosts
  muster server --name other --host-whitelist other --dns-listen= > other.log 2>&1 &
  # A selected profile would apply to the other cluster too.
  mkdir -p .config/muster/profiles
  ln -s "$MUSTERCTL_PROFILE" .config/muster/profiles/default
  unset MUSTERCTL_PROFILE
  eventually muster ctl --endpoints other:2379 endpoint health
  eval "$(example 'muster ctl export')" || exit
  expect '^50' 'muster ctl --endpoints other:2379 get /shop/limits/cart --print-value-only'

  muster ctl service set web --max-addresses 1
  eval "$(muster ctl del / --prefix --include-system 2>&1 | grep -o 'muster ctl undo / .* --include-system --yes')"
  expect '^50' 'muster ctl get /shop/limits/cart --print-value-only'
  expect web 'muster ctl get /muster/v1/svc/ --prefix --keys-only'
fi
