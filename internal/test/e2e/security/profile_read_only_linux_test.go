package security

import (
	"os"
	"testing"

	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestCtlUsesAProfileOnAReadOnlyMount(t *testing.T) {
	slot.Parallel(t)
	secret, c := harness.NewVolume(t, "1m"), harness.StartManaged(t, 1)
	pod := harness.NewLaptop(t).With("MUSTERCTL_PROFILE=" + secret.Dir)
	chmod := func(mode os.FileMode) {
		if err := os.Chmod(secret.Dir, mode); err != nil {
			t.Fatal(err)
		}
	}

	chmod(0o700)
	pod.WithToken(c.Token(t, "--for=client", "--role=root")).Expect(t, 0, "Enrolled", "enroll")
	chmod(0o777 | os.ModeSticky)
	pod.Expect(t, 128, "chmod", "get", "k")

	secret.Mount(t, "ro")
	pod.Expect(t, 0, "held", "lock", "job", "--", "echo", "held")
	pod.Expect(t, 1, "renew a writable copy", "profile", "renew")
}
