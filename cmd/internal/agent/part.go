package agent

import "context"

// A part is one feature of the agent. Its zero value is switched off. A part may also implement
// validator, preparer and reloader.
type part interface {
	// declare binds the part's fields to flags and to sections of the file.
	declare(s *schema)
	// start runs the part if its settings enable it. It must not wait for the cluster. A part
	// cannot use ctx as its signal to stop, because ctx is cancelled only after all parts have
	// stopped. The part must arrange its shutdown with agent.onStop or agent.spawn.
	start(ctx context.Context, a *agent) error
}

// A validator checks a part's settings without side effects, before a start and before a reload.
type validator interface {
	validate(c *settings) error
}

// A preparer is a part with a prepare method. That method runs before any part starts, and
// therefore before the registrar's first write.
type preparer interface {
	prepare(ctx context.Context, a *agent) error
}

// A reloader is a part whose settings can change while it runs. The argument of its reload method
// is a validated part of the same type. That argument only carries the new settings and is never
// started. The agent calls the returned apply function only if no part returned an error.
//
// If a part is not a reloader, changing its sections of the configuration file makes the reload
// fail.
type reloader interface {
	reload(next part) (apply func(), err error)
}

// allParts returns new parts in starting order. They stop in reverse order.
func allParts() []part {
	return []part{
		new(followPart), new(dnsPart), new(registrarPart), new(httpPart), new(metricsPart), new(gatewayPart), new(controlPart),
		new(aliasPart), new(flagsPart), new(dirPart), new(podPart), new(serviceAPIPart), new(dockerPart),
		new(kubePart), new(etcdPart), new(socketPart), new(recipesPart), new(consulPart), new(templatePart),
		new(hostPart),
	}
}
