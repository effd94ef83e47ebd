start_server

#: before queue expedite
id=$(muster ctl queue peek scan --all -w json | jq -r '.items[].id')
#: after queue expedite
expect 'a.pdf' 'muster ctl queue peek scan'
#: before permanent-exit-code
expect '^$' 'muster ctl queue peek scan --all'
muster ctl queue put scan b.pdf
#: after permanent-exit-code
expect 'b.pdf' 'muster ctl queue dead scan'
#: before queue resume
expect 'scanner is down' 'muster ctl queue list scan'
#: before topic skip
for _ in 1 2; do muster ctl topic subscribe orders --cursor billing -- false || true; done
expect 'topic skip orders billing 2' 'muster ctl doctor'
#: after queue cancel scan --all
expect '^$' 'muster ctl queue peek scan --all'
#: after del scan/
expect '^$' 'muster ctl get scan/ --prefix'
#: before lease revoke
muster ctl queue put reports weekly
muster ctl queue take reports -- sleep 3600 &
holder() { muster ctl queue list reports -w json | jq -er '.queues[].holders[].lease'; }
eventually holder
lease=$(holder)
#: after lease revoke
expect weekly 'muster ctl queue take reports'
#: before put restarts 2
muster ctl put restarts 1
muster ctl semaphore restarts -- sleep 3600 &
expect 'restarts, semaphore, 1, 0' 'muster ctl explain lock'
#: after put restarts 2
expect admitted 'muster ctl semaphore restarts -- echo admitted'
expect 'wrong limit' 'muster ctl semaphore restarts --permits 1 -- true'
