package e2e

import (
	"os"
	"testing"
)

func TestCtlUsesAProfileOnAReadOnlyMount(t *testing.T) {
	t.Parallel()
	secret, c := newVolume(t, "1m"), startManaged(t, 1)
	pod := newLaptop(t).with("MUSTERCTL_PROFILE=" + secret.Dir)
	chmod := func(mode os.FileMode) {
		if err := os.Chmod(secret.Dir, mode); err != nil {
			t.Fatal(err)
		}
	}

	chmod(0o700)
	pod.withToken(c.Token(t, "--for=client", "--role=root")).expect(t, 0, "Enrolled", "enroll")
	chmod(0o777 | os.ModeSticky)
	pod.expect(t, 128, "chmod", "get", "k")

	secret.mount(t, "ro")
	pod.expect(t, 0, "held", "lock", "job", "--", "echo", "held")
	pod.expect(t, 1, "renew a writable copy", "profile", "renew")
}
