package systemd

import "strings"

// The settings of systemd 247 to 257 that a migration preserves. Each is safe for one of three reasons: its effect is state
// of the processes, which the engine restores; the destination's systemd applies it to the placeholder, whose namespaces
// and cgroup the processes get; or it acts only at a later start, reload or stop.
//
// Settings that are left out on purpose:
//
//	RootDirectory, RootImage, MountImages, Extension*     another root file system
//	JoinsNamespaceOf, *NamespacePath, PrivatePIDs         namespaces that belong to others, or cannot be joined
//	IPAddress*, IP*FilterPath, RestrictNetworkInterfaces  filters stick to the cgroup that created a socket, which is the agent's
//	RuntimeMaxSec                                         its timer would start again
//	PAMName, TTY*, Utmp*, BusName, OpenFile, USB*         sessions, names and files that the source's systemd holds
//	Delegate, SELinuxContext, SmackProcessLabel           cgroups and labels that the skeleton does not get
var reviewed = map[string]map[string]bool{
	"Unit":    words(unitSettings),
	"Service": words(serviceSettings, execSettings, sandboxSettings, resourceSettings),
	"Socket":  words(socketSettings),
	"Timer":   words(timerSettings),
	"Path":    words(pathSettings),
}

// reviewedPrefixes are families of settings.
var reviewedPrefixes = map[string][]string{"Unit": {"Condition", "Assert"}, "Service": {"Limit", "ManagedOOM"}}

var off = []string{"no", "false", "off", "0", "n", "f"}

// reviewedValues has the settings that are safe only with some values.
var reviewedValues = map[string][]string{
	"Type": {"simple", "exec", "forking", "notify", "notify-reload", "idle"}, "StandardInput": {"null"}, "ExitType": {"main"},
	"RuntimeMaxSec": {"infinity"}, "Delegate": off, "StopWhenUnneeded": off, "PrivatePIDs": off, "Accept": off,
}

const (
	unitSettings = `Description Documentation SourcePath DefaultDependencies RequiresMountsFor WantsMountsFor CollectMode
		Requires Requisite Wants BindsTo BindTo PartOf Upholds Conflicts Before After OnSuccess OnFailure OnSuccessJobMode OnFailureJobMode
		PropagatesReloadTo PropagateReloadTo ReloadPropagatedFrom PropagateReloadFrom PropagatesStopTo StopPropagatedFrom
		RefuseManualStart RefuseManualStop AllowIsolate IgnoreOnIsolate SurviveFinalKillSignal
		JobTimeoutSec JobRunningTimeoutSec JobTimeoutAction JobTimeoutRebootArgument
		StartLimitIntervalSec StartLimitInterval StartLimitBurst StartLimitAction
		FailureAction SuccessAction FailureActionExitStatus SuccessActionExitStatus RebootArgument`

	serviceSettings = `ExecCondition ExecStartPre ExecStart ExecStartPost ExecReload ExecStop ExecStopPost PermissionsStartOnly
		PIDFile GuessMainPID RemainAfterExit NotifyAccess NonBlocking Sockets ReloadSignal WatchdogSec OOMPolicy
		FileDescriptorStoreMax FileDescriptorStorePreserve
		Restart RestartMode RestartSec RestartSteps RestartMaxDelaySec RestartPreventExitStatus RestartForceExitStatus SuccessExitStatus
		TimeoutSec TimeoutStartSec TimeoutStopSec TimeoutAbortSec TimeoutCleanSec TimeoutStartFailureMode TimeoutStopFailureMode
		StartLimitInterval StartLimitBurst StartLimitAction FailureAction RebootArgument
		KillMode KillSignal RestartKillSignal FinalKillSignal WatchdogSignal SendSIGKILL SendSIGHUP`

	execSettings = `User Group SupplementaryGroups DynamicUser SetLoginEnvironment WorkingDirectory UMask ExecSearchPath
		Environment EnvironmentFile PassEnvironment UnsetEnvironment
		SetCredential SetCredentialEncrypted LoadCredential LoadCredentialEncrypted ImportCredential
		Nice OOMScoreAdjust CoredumpFilter TimerSlackNSec Personality IgnoreSIGPIPE KeyringMode MemoryKSM
		IOSchedulingClass IOSchedulingPriority CPUSchedulingPolicy CPUSchedulingPriority CPUSchedulingResetOnFork CPUAffinity NUMAPolicy NUMAMask
		StandardOutput StandardError SyslogIdentifier SyslogFacility SyslogLevel SyslogLevelPrefix
		LogLevelMax LogRateLimitIntervalSec LogRateLimitBurst LogExtraFields LogFilterPatterns LogNamespace
		RuntimeDirectory RuntimeDirectoryMode RuntimeDirectoryPreserve StateDirectory StateDirectoryMode CacheDirectory CacheDirectoryMode
		LogsDirectory LogsDirectoryMode ConfigurationDirectory ConfigurationDirectoryMode`

	sandboxSettings = `CapabilityBoundingSet AmbientCapabilities SecureBits NoNewPrivileges AppArmorProfile RemoveIPC
		SystemCallFilter SystemCallArchitectures SystemCallErrorNumber SystemCallLog MemoryDenyWriteExecute LockPersonality
		RestrictNamespaces RestrictRealtime RestrictSUIDSGID RestrictAddressFamilies RestrictFileSystems
		ReadWritePaths ReadOnlyPaths InaccessiblePaths ReadWriteDirectories ReadOnlyDirectories InaccessibleDirectories ExecPaths NoExecPaths
		BindPaths BindReadOnlyPaths TemporaryFileSystem MountFlags MountAPIVFS BindLogSockets
		PrivateTmp PrivateDevices PrivateNetwork PrivateUsers PrivateMounts PrivateIPC
		ProtectSystem ProtectHome ProtectProc ProcSubset ProtectHostname ProtectClock ProtectControlGroups
		ProtectKernelTunables ProtectKernelModules ProtectKernelLogs`

	resourceSettings = `Slice DisableControllers DeviceAllow DevicePolicy SocketBindAllow SocketBindDeny TasksAccounting TasksMax IPAccounting
		CPUAccounting CPUWeight StartupCPUWeight CPUShares StartupCPUShares CPUQuota CPUQuotaPeriodSec
		AllowedCPUs StartupAllowedCPUs AllowedMemoryNodes StartupAllowedMemoryNodes
		MemoryAccounting MemoryMin MemoryLow MemoryHigh MemoryMax MemorySwapMax MemoryZSwapMax MemoryZSwapWriteback MemoryLimit
		DefaultMemoryMin DefaultMemoryLow DefaultStartupMemoryLow StartupMemoryLow StartupMemoryHigh StartupMemoryMax StartupMemorySwapMax
		StartupMemoryZSwapMax MemoryPressureWatch MemoryPressureThresholdSec
		IOAccounting IOWeight StartupIOWeight IODeviceWeight IODeviceLatencyTargetSec
		IOReadBandwidthMax IOWriteBandwidthMax IOReadIOPSMax IOWriteIOPSMax
		BlockIOAccounting BlockIOWeight StartupBlockIOWeight BlockIODeviceWeight BlockIOReadBandwidth BlockIOWriteBandwidth`

	socketSettings = `ListenStream ListenDatagram ListenSequentialPacket ListenFIFO Service FileDescriptorName Symlinks RemoveOnStop
		SocketUser SocketGroup SocketMode DirectoryMode BindIPv6Only BindToDevice Backlog FreeBind Transparent ReusePort Broadcast
		KeepAlive KeepAliveTimeSec KeepAliveIntervalSec KeepAliveProbes DeferAcceptSec NoDelay TCPCongestion Priority Mark IPTOS IPTTL
		ReceiveBuffer SendBuffer PipeSize PassCredentials PassSecurity PassPacketInfo Timestamping FlushPending
		MaxConnections MaxConnectionsPerSource TimeoutSec TriggerLimitIntervalSec TriggerLimitBurst PollLimitIntervalSec PollLimitBurst`

	timerSettings = `Unit OnActiveSec OnBootSec OnStartupSec OnUnitActiveSec OnUnitInactiveSec OnCalendar OnClockChange OnTimezoneChange
		AccuracySec RandomizedDelaySec FixedRandomDelay DeferReactivation Persistent WakeSystem RemainAfterElapse`

	pathSettings = `Unit PathExists PathExistsGlob PathChanged PathModified DirectoryNotEmpty MakeDirectory DirectoryMode
		TriggerLimitIntervalSec TriggerLimitBurst`
)

// reviewedDependencies are the dependency types of systemctl show that a migration handles. The first line
// has other properties whose values can look like unit names.
var reviewedDependencies = words(`Id Names Following Description StatusText SyslogIdentifier Slice Unit FileDescriptorName
	Requires Requisite Wants BindsTo PartOf Upholds Conflicts Before After OnSuccess OnFailure Triggers
	RequiredBy RequisiteOf WantedBy BoundBy ConsistsOf UpheldBy ConflictedBy OnSuccessOf OnFailureOf TriggeredBy
	PropagatesReloadTo ReloadPropagatedFrom PropagatesStopTo StopPropagatedFrom`)

func words(lists ...string) map[string]bool {
	set := make(map[string]bool)
	for word := range strings.FieldsSeq(strings.Join(lists, " ")) {
		set[word] = true
	}
	return set
}
