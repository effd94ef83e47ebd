package clients

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/internal/test/e2e/harness"
	"github.com/musterhq/muster/internal/testutil/cluster"
	"github.com/musterhq/muster/internal/testutil/must"
	"github.com/musterhq/muster/internal/testutil/prereq"
	"github.com/musterhq/muster/internal/testutil/program"
	"github.com/musterhq/muster/internal/testutil/slot"
	"github.com/musterhq/muster/sdk"
)

// Each of these scripts repeats its registration with one client, and prints the refusals.
const (
	pythonOnSocket = `import muster, time
client = muster.Client()
while True:
    try:
        with client.register("python", "a", "10.0.0.7", 80):
            time.sleep(3600)
    except muster.Error as error:
        print(error, flush=True)
        time.sleep(0.3)`
	nodeOnSocket = `const { Client } = await import(process.argv[1])
const client = new Client()
for (;;) {
  const leave = await client.register('cart.shop', 'a', '10.0.0.7', 80).catch((error) => console.log(error.message))
  await new Promise((resolve) => setTimeout(resolve, leave ? 3600e3 : 300))
}`
)

// printedGrant returns the arguments of the command in a refusal. There must be no other grant.
func printedGrant(t *testing.T, output string) string {
	t.Helper()
	commands := slices.Compact(regexp.MustCompile(`muster ctl host-group [^'"\\]*`).FindAllString(output, -1))
	if len(commands) != 1 {
		t.Fatalf("got the commands %q, want one, in:\n%s", commands, output)
	}
	return strings.TrimPrefix(commands[0], "muster ctl ")
}

func TestProgramsFindTheAgentAndPrintTheirGrant(t *testing.T) {
	slot.Parallel(t)
	prereq.Programs(t, "python3", "node")
	if !cluster.Sandbox(t) { // the programs also try the default port
		return
	}
	harness.RunProgram(t, nil, "", "sh", "-ec", "ip link set lo up; ip addr add 10.0.0.7/32 dev lo").Says(t, 0)
	const state = "/run/state" // short enough for a socket
	//nolint:usetesting // the test has its own process
	if err := errors.Join(os.Symlink(t.TempDir(), state), os.Setenv(program.StateEnv, state)); err != nil {
		t.Fatal(err)
	}
	sdkDir := must.Get(filepath.Abs("../../../../sdk"))
	env := []string{
		program.StateEnv + "=" + state, "MUSTERCTL_PROFILE=none",
		"PYTHONDONTWRITEBYTECODE=1", "PYTHONPATH=" + sdkDir + "/python",
	}
	start := func(path string, args ...string) *harness.Process {
		return harness.Start(t, program.NewOutput(), t.TempDir(), env, path, args...)
	}
	ctl := func(args string) harness.Result {
		return harness.RunProgram(t, env, "", harness.Muster, strings.Fields("ctl --command-timeout=1m "+args)...)
	}

	// The sidecar and the Go client are older than the agent.
	sidecar := start(harness.Muster, "registrar", "run", "--name=web", "--port=80")
	client := must.Get(sdk.Open(t.Context(), must.Get(sdk.ConfigFromEnv())))
	defer client.Close()
	c := harness.StartManaged(t, 1)
	c.Run(t, "host-group add fleet", "role add jobs --for app")
	start(harness.Muster, "agent", "--node-name=h1", "--node-addr=10.0.0.7", "--dns-listen=",
		"--enroll-file", c.TokenFile(t, "--for=agent", "--group=fleet")).Await(t, harness.WaitTimeout, "agent is ready")

	var grants []string
	for _, p := range []*harness.Process{
		sidecar,
		start("python3", "-c", pythonOnSocket),
		start("node", "--input-type=module", "--eval", nodeOnSocket, sdkDir+"/node/muster.mjs"),
	} {
		p.Await(t, harness.WaitTimeout, "may not register")
		log := p.Log()
		grants = append(grants, printedGrant(t, log[:strings.LastIndexByte(log, '\n')+1]))
	}
	ctx := harness.Within(t, 3*harness.WaitTimeout)
	instance := discovery.Instance{Svc: "go", Endpoints: []discovery.Endpoint{{Port: 80}}}
	_, err := discovery.Announce(ctx, client, instance)
	if !errors.Is(err, sdk.ErrPermissionDenied) {
		t.Fatalf("Announce: got %v, want a refusal", err)
	}
	grants = append(grants, printedGrant(t, err.Error()))
	grants = append(grants, strings.Replace(printedGrant(t, ctl("put jobs/k v").Stderr), "ROLE", "jobs", 1))

	c.Run(t, grants...)
	harness.Eventually(t, "ctl is admitted", func() bool { return ctl("put jobs/k v").Code == 0 })
	ctl("explain key jobs/k").Says(t, 0) // it uses HTTP
	var announcement *discovery.Announcement
	harness.Eventually(t, "the Go program is admitted", func() bool {
		announcement, err = discovery.Announce(ctx, client, instance)
		return err == nil
	})
	defer announcement.Close(context.WithoutCancel(ctx))
	for _, service := range []string{"web", "go", "python", "cart.shop"} {
		c.Ctl(t, "service", "wait", service, "--node=h1")
		harness.WantText(t, c.Ctl(t, "service", "show", service), "10.0.0.7:80")
	}
}
