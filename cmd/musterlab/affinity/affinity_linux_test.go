package affinity

import (
	"os/exec"
	"strconv"
	"strings"
	"testing"
)

func TestAChildStartsOnItsCore(t *testing.T) {
	cores, err := Cores()
	if err != nil || len(cores) == 0 {
		t.Fatalf("cores: %v, %v", cores, err)
	}
	last := cores[len(cores)-1]
	var out strings.Builder
	cmd := exec.Command("grep", "Cpus_allowed_list", "/proc/self/status")
	cmd.Stdout = &out
	if err := StartOn(cmd, last); err != nil {
		t.Fatal(err)
	}
	if err := cmd.Wait(); err != nil {
		t.Fatal(err)
	}
	_, list, _ := strings.Cut(out.String(), ":")
	if got, want := strings.TrimSpace(list), strconv.Itoa(last); got != want {
		t.Errorf("the child's cores are %q, want %q", got, want)
	}
	if now, err := Cores(); err != nil || len(now) != len(cores) {
		t.Errorf("this process's cores are now %v (%v), were %v", now, err, cores)
	}
}
