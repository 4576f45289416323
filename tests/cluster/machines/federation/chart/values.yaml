tag: v1
hookExitCode: 0
