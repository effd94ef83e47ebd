start_server
#: background muster agent --data-dir
#: retry dig
#: retry service list --workers
#: retry workers=true
#: before old.json
#: retry service list
