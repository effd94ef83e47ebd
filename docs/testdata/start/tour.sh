#: background muster server
#: after muster server
server=$!
#: retry endpoint health
#: before get /shop/greeting --print-value-only
# A crash tests more than the page's Ctrl-C does.
kill -9 $server; wait $server
start_server
#: background registrar run
#: after registrar run
registrar=$!
#: retry SRV
#: after rm site/ok
eventually sh -c '! dig @127.0.0.1 -p 8600 +short web.svc.muster.internal | grep .'
#: after touch site/ok
eventually sh -c 'dig @127.0.0.1 -p 8600 +short web.svc.muster.internal | grep .'
#: background lock nightly
#: after lock nightly
first=$!
#: before explain lock
curl -sf 127.0.0.1:2379/console/ > /dev/null || exit
muster ctl lock nightly &
second=$!
#: retry explain lock
#: after explain lock
kill $second $first $registrar; wait $second $first $registrar
