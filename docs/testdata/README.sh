# The example runs as a whole and without retries, as if pasted. The second run finds the first
# one's data.
for run in first second; do
  printed=$(timeout 45 bash -c "$(block sh 2)" 2>&1)
  printf 'The %s run printed:\n%s\n' $run "$printed"
  [ "$(grep -Fx "$(block text)" <<< "$printed")" = "$(block text)" ] || exit
  [[ $printed != *Error* ]] || exit
done
start_server
# The example leaves no instance behind.
expect '^$' 'muster ctl service list'
