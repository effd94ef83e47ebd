package agent

func consulParts() []part { return nil }
