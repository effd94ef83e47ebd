start_server
muster ctl watch /app/ --prefix > watch.log &
is_watched() { muster ctl put /app/mode fast && grep fast watch.log; }
eventually is_watched
#: after muster ctl top
muster ctl top --count 1 --interval 1s | grep ' 1  /app/$' || exit
