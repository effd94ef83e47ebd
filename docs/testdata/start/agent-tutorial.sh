# h1 and h2 listen on the same loopback ports, so each gets a network namespace. Wrappers on the
# host's PATH run the page's programs in it.
base_path=$PATH:/usr/sbin
ip link add lan up type bridge
ip address add 10.0.0.1/24 dev lan
for n in 1 2; do
  unshare -n sleep 1d &
  eventually test ! /proc/$!/ns/net -ef /proc/$$/ns/net
  ip link add h$n up master lan type veth peer eth0 netns $!
  nsenter -n -t $! sh -c "ip address add 10.0.0.1$n/24 dev eth0; ip link set lo up; ip link set eth0 up"
  mkdir -p "$work"/hosts/h$n/{bin,home}
  for program in muster python3 dig curl dnsmasq; do
    printf '#!/bin/sh\nexec nsenter -n -t %s %q "$@"\n' $! "$(PATH=$base_path command -v $program)" > "$work/hosts/h$n/bin/$program"
  done
  chmod +x "$work"/hosts/h$n/bin/*
  block yaml 1 > "$work/hosts/h$n/home/agent.yaml"
done
block yaml 2 >> "$work/hosts/h2/home/agent.yaml"
profile_h1() { PATH=$work/hosts/h1/bin:$base_path; }
profile_h2() { PATH=$work/hosts/h2/bin:$base_path; }
# The page uses sudo only for a background job, which cleanup must be able to signal.
sudo() { exec "$@"; }
#: background muster server
#: after muster server
server=$!
#: background http.server
#: background http.server
#: background http.server
#: background http.server
#: background h1$ muster agent
#: after h1$ muster agent
agent=$!
#: background h2$ muster agent
#: before agent status
resolves_all() { [ "$(on h1 dig @127.0.0.1 -p 8600 +short {web,api,db}.svc.muster.internal | grep -c '^10\.')" = 4 ]; }
eventually resolves_all
#: retry agent status
#: retry agent checks
#: background dnsmasq
#: retry dig
#: before h1$ muster agent
kill $server; wait $server
kill $agent; wait $agent
#: background h1$ muster agent
#: after h1$ muster agent
eventually muster agent status --data-dir "$work/hosts/h1/home/agent"
