# Containers for tests. Each is a process with its own network, host name and volume, and all share
# one unpacked root file system. Source this file as root in new mount, network and PID namespaces,
# after setting $root, $work, $user and $command.
declare -A pid

network() {
  mount -t tmpfs tmpfs /run # ip netns stores its names here
  ip link set lo up
  ip link add bridge type bridge
  ip address add 10.9.0.254/24 dev bridge
  ip link set bridge up
}

# container ADDRESS NAME [OTHER NAME]
container() {
  echo "$@" >> "$root/etc/hosts"
  ip netns add "$2"
  ip link add "v$1" type veth peer name eth0 netns "$2"
  ip link set "v$1" master bridge up
  ip -n "$2" address add "$1/24" dev eth0
  ip -n "$2" link set eth0 up
  ip -n "$2" link set lo up
  volume "$2"
}

# volume NAME gives the container an empty volume.
volume() {
  rm -rf "${work:?}/$1"
  mkdir -m 700 "$work/$1"
  chown "$user" "$work/$1"
}

# start NAME, with the variables of $root/etc/NAME.env
start() {
  ip netns exec "$1" bash -c '
    mount --bind "$1" "$2/var/lib/muster"
    mapfile -t environment < "$2/etc/$3.env"
    exec env -i "${environment[@]}" /usr/sbin/chroot --userspec="$4" --groups= "$2" $5' \
    - "$work/$1" "$root" "$1" "$user" "$command" >> "$work/log" 2>&1 &
  pid[$1]=$!
}

# stop NAME [SIGNAL]
stop() {
  kill -"${2:-TERM}" "${pid[$1]}"
  wait "${pid[$1]}" || true
}

# healthy COMMAND... waits until the command succeeds.
healthy() {
  for _ in {1..300}; do
    if "$@" > /dev/null 2>&1; then return; fi
    sleep 0.1
  done
  tail -n 50 "$work/log"
  exit 1
}
