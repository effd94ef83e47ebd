package registrar

import (
	"testing"

	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestOrphansAreReapedAsPID1Must(t *testing.T) {
	slot.Parallel(t)
	// The command creates fifty orphans that exit at once. It then looks for zombies among the
	// registrar's children.
	p := launch(t, "registrar", wrap(nil, `
for i in $(seq 50); do (true & ) ; done
parent=$PPID
for try in $(seq 100); do
  z=0
  for f in /proc/[0-9]*/stat; do
    if read -r line 2>/dev/null <"$f"; then case "$line" in *") Z $parent "*) z=$((z+1));; esac; fi
  done
  [ $z = 0 ] && { echo "no zombies"; exit 0; }
  sleep 0.05
done
echo "$z zombies"; exit 1`)...)
	p.await(t, "no zombies")
	if got := p.end(t); got != 0 {
		t.Fatalf("exit code %d", got)
	}
}
