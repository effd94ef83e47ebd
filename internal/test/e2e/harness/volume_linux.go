package harness

import (
	"bufio"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
)

// A Volume is a small private file system, accessed through the process that holds its mount
// namespace. It disappears when that process exits.
type Volume struct {
	Dir string
	in  *bufio.Writer
	out *bufio.Reader
}

// NewVolume mounts a volume of the given size, such as "8m". It needs user namespaces.
func NewVolume(t *testing.T, size string) *Volume {
	t.Helper()
	prereq.Namespaces(t)
	at := t.TempDir()
	args := []string{"-rm", "sh", "-c", `while read -r line; do eval "$line" 2>&1; echo "done $?"; done`}
	cmd := exec.Command("unshare", args...)
	cmd.SysProcAttr = program.WithParent()
	stdin, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	stdout, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	if err := cmd.Start(); err != nil {
		t.Fatalf("cannot create a mount namespace: %v", err)
	}
	t.Cleanup(func() {
		stdin.Close()
		cmd.Wait()
	})
	v := &Volume{
		Dir: filepath.Join("/proc", fmt.Sprint(cmd.Process.Pid), "root", at), in: bufio.NewWriter(stdin),
		out: bufio.NewReader(stdout),
	}
	if err := v.Do("mount -t tmpfs -o size=" + size + " tmpfs " + at); err != nil {
		t.Fatalf("no file system may be mounted here, not even in a namespace (%v)", err)
	}
	return v
}

// Mount changes the file system's options.
func (v *Volume) Mount(t *testing.T, options string) {
	t.Helper()
	_, inside, _ := strings.Cut(v.Dir, "/root")
	if err := v.Do("mount --options-mode ignore -o remount," + options + " " + inside); err != nil {
		t.Fatal(err)
	}
}

// Do runs a shell command in the volume's mount namespace.
func (v *Volume) Do(command string) error {
	if _, err := v.in.WriteString(command + "\n"); err != nil {
		return err
	}
	if err := v.in.Flush(); err != nil {
		return err
	}
	said := ""
	for {
		line, err := v.out.ReadString('\n')
		if err != nil {
			return fmt.Errorf("%s: %w %s", command, err, said)
		}
		if line == "done 0\n" {
			return nil
		}
		if strings.HasPrefix(line, "done ") {
			return fmt.Errorf("%s: %s", command, said)
		}
		said += line
	}
}
