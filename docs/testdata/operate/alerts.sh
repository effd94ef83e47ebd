# The page sets the metrics port. The small quota only lets the test fill the store quickly.
start_cluster MUSTER_QUOTA_BACKEND_BYTES=1000000 'MUSTER_LISTEN_METRICS_URLS=http://10.0.0.${host#m}:2381'
#: before is-active
crash m3
[ "$(muster ctl endpoint health 2>&1 | grep -c 'is healthy')" = 2 ] || exit
#: before muster ctl doctor
crash m2 m3
! muster ctl --command-timeout 2s put greeting hello || exit
#: retry muster ctl doctor
#: before put report
head -c 480000 /dev/zero | tr '\0' x > report.json
for n in 1 2; do muster ctl put /old-reports/$n < report.json || exit; done
#: retry put greeting
