# Functions that give each host of a test its own network, host name and files. Source this file as
# root in a new network namespace, after setting $work.
declare -A host_pid
host_env=() # variables for all commands on the hosts

# add_network creates the network 10.0.0.0/16, on which the calling shell is 10.0.0.100.
add_network() {
  ip link set lo up
  ip link add br0 type bridge
  ip address add 10.0.0.100/16 dev br0
  ip link set br0 up
}

# add_host NAME ADDRESS adds a host. It sees $work/hosts/NAME in place of $work, so it cannot read
# the other hosts' files, and has its own /var/lib and /run. If $work/mnt exists, all hosts see it as /mnt.
# A background job keeps the host's namespaces alive.
add_host() {
  local root=$work/hosts/$1
  mkdir -p "$root"/{home,var/lib}
  unshare --net --mount --uts bash -ec '
    hostname "$1"
    mount --bind "$2/var/lib" /var/lib
    mount -t tmpfs tmpfs /run
    [ ! -d "$3/mnt" ] || mount --bind "$3/mnt" /mnt
    mount --bind "$2" "$3"
    touch "$3/ready"
    exec sleep infinity' - "$1" "$root" "$work" &
  host_pid[$1]=$!
  until [ -e "$root/ready" ]; do kill -0 $! || exit; sleep 0.02; done
  # A host that replaces another gets its MAC address too, so that no ARP cache has to expire first.
  ip link add "v$1" type veth peer name eth0 address "$(printf 02:00:%02x:%02x:%02x:%02x ${2//./ })" netns $!
  ip link set "v$1" master br0 up
  (exec_on "$1" "ip address add $2/16 dev eth0 && ip link set eth0 up && ip link set lo up") || exit
}

# remove_host NAME removes a host and its files. Its programs must have ended.
remove_host() {
  ip link delete "v$1"
  kill "${host_pid[$1]}"
  wait "${host_pid[$1]}"
  rm -r "$work/hosts/$1"
}

# exec_on HOST CODE replaces the shell with CODE, which runs in the host's home directory with no
# variables of the caller but PATH and those in $host_env.
exec_on() {
  exec nsenter --target "${host_pid[$1]}" --net --mount --uts \
    env -i --chdir="$work/home" PATH="$PATH" HOME="$work/home" "${host_env[@]}" bash --norc -c "$2"
}
