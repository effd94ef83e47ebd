start_server
start_enrolled_agent
unset MUSTERCTL_PROFILE
eventually muster ctl get nightly/
