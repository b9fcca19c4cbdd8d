package tfhosts

// A node has the SSH settings of spec 004, and the host of a circuit those of Conn3x. These functions name the other one's setting in the
// hint for an unknown word. They return "" for a word that is not a setting there either.

// NodeWay returns how a node gets a setting of the ssh block of a circuit.
func NodeWay(setting string) string {
	option := func(text string) string { return `for a node, add "` + text + `" to ssh_opts` }
	return map[string]string{
		"address":              `a node calls it "host"`,
		"user":                 `a node calls it "username"`,
		"private_key_file":     `a node calls it "key_file"`,
		"port":                 option("Port=NUMBER"),
		"jump_hosts":           option("ProxyJump=HOST"),
		"proxy_command":        option("ProxyCommand=COMMAND"),
		"known_hosts_file":     option("UserKnownHostsFile=FILE"),
		"agent":                option("IdentityAgent=none"),
		"legacy_algorithms":    option("HostKeyAlgorithms=+ssh-rsa"),
		"timeout":              option("ConnectionAttempts=NUMBER") + ", and raise runner.limits.connect",
		"ssh_config_file":      "a node always uses your OpenSSH configuration",
		"become":               "a node becomes root by itself; runner.become chooses the program",
		"become_method":        "for a node, set runner.become",
		"become_password_file": "for a node, set runner.become_password_file",
		"guard":                "for a node, set runner.guard",
		"confirm_after":        "for a node, set runner.limits.guard, in seconds",
	}[setting]
}

// CircuitWay returns how the host of a circuit gets an SSH setting of a node.
func CircuitWay(setting string) string {
	return map[string]string{
		"username": `a circuit calls it "user"`,
		"key_file": `a circuit calls it "private_key_file"`,
		"ssh_opts": "the language of circuits has no list of options; write them into a file, and name it in ssh_config_file",
	}[setting]
}
