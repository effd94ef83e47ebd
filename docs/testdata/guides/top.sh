start_server
muster ctl watch /app/ --prefix --rev 1 > watch.log &
muster ctl put /app/mode fast
eventually grep fast watch.log
