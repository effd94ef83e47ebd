# TestNetworkGuidesProduceSecuredCluster runs the examples for manually issued certificates.
prepare
unset MUSTER_ENROLL_TOKEN MUSTERCTL_PROFILE
muster ctl enroll --enroll-file token || exit
eval "$(example 'muster ctl put')" || exit
expect '^hello' 'muster ctl get /app/greeting --print-value-only'
expect 'permission denied' 'muster ctl get greeting'
