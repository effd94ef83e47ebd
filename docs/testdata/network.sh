# Functions that give each host of a test its own network, host name and files. Source this file as
# root in a new network namespace, after setting $work.
declare -A host_pid

# add_network creates the network 10.0.0.0/16, on which the calling shell is 10.0.0.100.
add_network() {
  ip link set lo up
  ip link add br0 type bridge
  ip address add 10.0.0.100/16 dev br0
  ip link set br0 up
}

# add_host NAME ADDRESS adds a host. It sees $work/hosts/NAME in place of $work, so it cannot read
# the other hosts' files, and has its own /var/lib. A background job keeps its namespaces alive.
add_host() {
  local root=$work/hosts/$1
  mkdir -p "$root"/{home,var/lib}
  unshare --net --mount --uts bash -ec '
    echo "$1" > /proc/sys/kernel/hostname
    mount --bind "$2/var/lib" /var/lib
    mount --bind "$2" "$3"
    touch "$3/ready"
    exec sleep infinity' - "$1" "$root" "$work" &
  host_pid[$1]=$!
  until [ -e "$root/ready" ]; do kill -0 $! || exit; sleep 0.02; done
  ip link add "v$1" type veth peer name eth0 netns $!
  ip link set "v$1" master br0 up
  (exec_on "$1" "ip address add $2/16 dev eth0 && ip link set eth0 up && ip link set lo up") || exit
}

# exec_on HOST CODE replaces the shell with CODE, which runs in the host's home directory with no
# variables of the caller but PATH.
exec_on() {
  exec nsenter --target "${host_pid[$1]}" --net --mount --uts \
    env -i --chdir="$work/home" PATH="$PATH" HOME="$work/home" bash --norc -c "$2"
}
