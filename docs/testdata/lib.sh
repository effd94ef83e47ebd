# Functions for the pages' scripts; see README.md. pages_test.go sets $docs, $page, $work and
# $secure.

ip link set lo up

cleanup() {
  local pid
  for pid in "$work"/hosts/*/pid; do [ ! -e "$pid" ] || crash "$(basename "${pid%/pid}")"; done
  for pid in $(jobs -p); do kill "$pid"; wait "$pid"; done
}
trap 'cleanup 2> /dev/null' EXIT

# eventually COMMAND... repeats a command until it succeeds, and ends the script after a minute.
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@" > /dev/null 2>&1; do
    ((SECONDS < deadline)) || { echo "timed out waiting for: $*"; exit 1; }
    sleep 0.1
  done
}

# retry_until PATTERN CODE repeats CODE until its output matches, and prints the last output.
retry_until() {
  local deadline=$((SECONDS + 45)) printed
  while printed=$(eval "$2" 2>&1; echo .); printed=${printed%.}; ! [[ $printed =~ $1 ]] && ((SECONDS < deadline)); do
    sleep 0.2
  done
  printf %s "$printed"
}

# expect PATTERN CODE repeats CODE until its output matches, and ends the script if it never does.
expect() {
  local printed
  printed=$(retry_until "$1" "$2"; echo .)
  [[ ${printed%.} =~ $1 ]] || { printf '%s\nprinted\n%s\nwant a match of %s\n' "$2" "${printed%.}" "$1"; exit 1; }
}

# resolves NAME [ADDRESS] waits until the local agent gives exactly that answer for a service.
resolves() { expect "^${2:+$2$'\n'}\$" "dig @127.0.0.1 -p 8600 +short $1.svc.muster.internal"; }

# example TEXT prints the first line of the page that starts with TEXT.
example() { grep -m 1 "^$1" "$docs/$page" || echo "echo the page has no example $1; exit 1"; }

# installed PROGRAM reports whether a third-party program can take part in the test.
installed() { type -P "$1" || { echo "$1 is not installed"; return 1; }; }

# block LANGUAGE [N [PAGE]] prints the Nth fenced block in that language.
block() {
  local line inside=false seen=0
  while IFS= read -r line; do
    case $line in
      '```'"$1") ((++seen == ${2:-1})) && inside=true ;;
      '```'*) inside=false ;;
      *) if $inside; then printf '%s\n' "$line"; fi ;;
    esac
  done < "$docs/${3:-$page}"
}

# start_server [FLAG...] starts one member on the default ports and waits until it is healthy. On the
# production fixture, it prepares that cluster instead.
start_server() {
  if $secure; then prepare; return; fi
  muster server "$@" >> "$work/server.log" 2>&1 &
  eventually muster ctl endpoint health
}

# prepare runs the page's commands for a secure cluster, once.
prepare() { eval "$preparation" || exit; preparation=; }

# start_enrolled_agent [FLAG...] starts the agent of h1, if the page runs on the production fixture.
start_enrolled_agent() {
  $secure || return 0
  muster agent --data-dir /var/lib/muster-agent "$@" >> "$work/agent.log" 2>&1 &
  eventually muster agent status --data-dir agent --ready
}

# name_user NAME gives the test's only user that name on a host of the production fixture.
name_user() { echo "$1:x:0:0::/:/bin/sh" > /etc/passwd; }

# request_as PROFILE URL [FLAG...] sends a request with a profile's certificate.
request_as() { curl -sf --cacert "$1/ca.crt" --cert "$1/client.crt" --key "$1/client.key" "${@:2}"; }

# register_elsewhere SERVICE ID ADDRESS adds an instance of another host to the production fixture.
register_elsewhere() {
  request_as "$MUSTERCTL_PROFILE" -X PUT "https://10.0.0.1:2379/v1/services/$1/instances/$2" \
    -d '{"endpoints":[{"name":"http","addr":"'"$3"'","port":80}],"ttl":"1h"}' || exit
}

# add_addresses gives the page's network namespace the addresses 10.0.0.0/16.
add_addresses() {
  ip address replace 10.0.0.100/16 dev lo
}

# enter_host HOST and leave_host surround each command whose prompt names a host.
enter_host() {
  host=$1 previous_dir=$PWD
  mkdir -p "$work/hosts/$1"/{home,etc/muster,var/lib/muster}
  cd "$work/hosts/$1/home" || exit
  if declare -F "profile_$1" > /dev/null; then "profile_$1"; fi
}
leave_host() { host=; cd "$previous_dir" || exit; }

# on HOST COMMAND... runs a command on a host.
on() { enter_host "$1"; "${@:2}"; leave_host; }

# Stand-ins for commands that need real hosts. The test runs as one user, so owners do not change.
sudo() { if [ "$1" = -u ]; then shift 2; fi; "$@"; }
chown() { ls "${@: -1}" > /dev/null; }
scp() { local target=${*: -1}; on "${target%:}" true; cp "${@:1:$#-1}" "$work/hosts/${target%:}/home/"; }

# systemctl controls muster.service on the current host, which must be named mN.
systemctl() {
  local root=$work/hosts/$host
  case $* in
    'start muster' | 'enable --now muster') start_unit; wait_ready "$host" ;;
    'start --no-block muster' | 'enable --now --no-block muster') start_unit ;;
    'stop muster' | 'disable --now muster') signal "$host" TERM ;;
    'restart muster') systemctl stop muster; systemctl start muster ;;
    'is-active muster') if [ -e "$root/pid" ]; then echo active; else echo inactive; fi ;;
    'enable --now --no-block etcd') start_etcd ;; # the page's script defines it
    'disable --now etcd') signal "$host" TERM ;;
    *) echo "systemctl $*: not simulated"; return 1 ;;
  esac
}

# start_unit runs the command of the shipped unit with its environment and the host's server.env.
start_unit() {
  local root=$work/hosts/$host unit=$docs/../deploy/systemd/muster.service
  add_addresses
  [ ! -e "$root/pid" ] || return 0
  cat "$work/$host.log" >> "$work/$host-earlier.log" 2> /dev/null
  : > "$work/$host.log"
  ( (
    set -a
    MUSTER_DNS_LISTEN=10.0.0.${host#m}:8600 # the hosts share one loopback interface
    . <(sed -n 's/^Environment=//p' "$unit" | cat - "$root/etc/muster/server.env" | sed -E "s#=/(etc|var)/#=$root/\1/#")
    $(sed -n 's#^ExecStart=/usr/bin/##p' "$unit") &
    echo $! > "$root/pid.new"; mv "$root/pid.new" "$root/pid"
    wait $!
    rm "$root/pid"
  ) >> "$work/$host.log" 2>&1 & )
  eventually test -e "$root/pid"
}

# wait_ready HOST... waits until the members have reported that they are ready.
wait_ready() {
  local name
  for name; do eventually grep -q 'ready to serve client requests' "$work/$name.log"; done
}

# signal HOST SIGNAL signals a member, if it runs, and waits until it has exited.
signal() {
  kill "-$2" "$(cat "$work/hosts/$1/pid" 2> /dev/null)" 2> /dev/null
  eventually test ! -e "$work/hosts/$1/pid"
}

# crash HOST... kills members. lose_disk HOST... also deletes their data.
crash() { local name; for name; do signal "$name" KILL; done; }
lose_disk() { local name; for name; do crash "$name"; rm -r "$work/hosts/$name/var/lib/muster/data"; done; }

# write_settings mN [SETTING...] writes the server.env of operate/tls.md for host mN at 10.0.0.N.
# The given settings override those of the page.
write_settings() {
  on "$1" true
  {
    block ini 1 operate/tls.md | sed "s/=m1$/=$1/; /LISTEN/s/10.0.0.1/10.0.0.${1#m}/"
    printf '%s\n' "${@:2}"
  } > "$work/hosts/$1/etc/muster/server.env"
}

# configure mN [SETTING...] gives a host its certificates and settings, as operate/tls.md does.
configure() {
  if [ ! -d "$work/pki" ]; then
    muster pki init --dir "$work/pki"
    muster pki issue client anne --dir "$work/pki"
    export MUSTERCTL_ENDPOINTS=https://10.0.0.1:2379,https://10.0.0.2:2379,https://10.0.0.3:2379
    export MUSTERCTL_CACERT=$work/pki/anne/ca.crt MUSTERCTL_CERT=$work/pki/anne/client.crt MUSTERCTL_KEY=$work/pki/anne/client.key
  fi
  write_settings "$@"
  muster pki issue member "$1" "10.0.0.${1#m}" --dir "$work/pki" > /dev/null
  cp -r "$work/pki/$1" "$work/hosts/$1/etc/muster/tls"
}

# start_cluster [SETTING...] starts the cluster of operate/tls.md and points muster ctl at it.
start_cluster() {
  local name
  for name in m1 m2 m3; do configure $name "$@"; on $name systemctl start --no-block muster; done
  wait_ready m1 m2 m3
  eventually muster ctl endpoint health
}
