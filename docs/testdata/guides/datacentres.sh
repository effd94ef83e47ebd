#: background muster server
#: background muster server
#: before us-1
eventually muster ctl --endpoints 127.0.0.1:2379,127.0.0.2:2379 endpoint health
#: background muster link
#: after muster link
link=$!
#: retry dc list
#: retry dig
#: retry web.svc.eu.dc
#: before service drain
#: retry dig
#: before service resume
#: retry dig
#: after dc forget
wait $link
#: retry dig
