//! Applies `--feature-gates`. A gate can switch the fields that Coracle implements. Other behavior is always that of
//! the current release, so other gates are accepted only if they ask for it, have their default in the emulated
//! release, or do not concern the API.

use anyhow::{Context as _, Result};
use coracle_api::{ServedApis, Version};

use super::unsupported::{Unsupported, parse_bool};

/// Name prefixes of gates that concern only other components, clients or logging.
const OTHER_COMPONENTS: &str = "CPUManager Clients CloudControllerManager InOrderInformers KubeProxy Kubelet
    Logging NFTables Scheduler StaleControllerConsistency TopologyManager Win";
/// Further gates that clients of the API cannot observe, except through timing.
const WITHOUT_EFFECT: &str = "APIResponseCompression APIServerTracing APIServingWithRoutine AtomicFIFO
    BtreeWatchCache CRIListStreaming ChangeContainerStatusOnKubeletRestart ConcurrentWatchObjectDecode
    ConsistentListFromCache ConsistentListFromCacheSkipTimeoutFallback ContainerCheckpoint ContextualLogging
    ControllerManagerReleaseLeaderElectionLockOnExit CustomCPUCFSQuotaPeriod DefaultPodSysctls
    DetectCacheInconsistency DisableCPUQuotaWithExclusiveCPUs EtcdRangeStream EventedPLEG ExecProbeTimeout
    GracefulNodeShutdown GracefulNodeShutdownBasedOnPodPriority HPAOptimizedSelectorStore HugepageAwareEviction
    ImageMaximumGCAge InformerResourceVersion InterPodAffinityHostnameFastPath ListFromCacheSnapshot
    LocalStorageCapacityIsolationFSQuotaMonitoring LogarithmicScaleDown MemoryQoS NativeHistograms
    NodeControllerLeaseCircuitBreaker NodeLogQuery OpportunisticBatching PLEGOnDemandRelist
    PodAndContainerStatsFromCRI PodLevelResourceManagers PodLevelResourcesFixKubeletQOSClass PodsAPI QOSReserved
    ReduceDefaultCrashLoopBackOffDecay ReloadKubeletClientCAFile ReloadKubeletServerCertificateFile
    ResilientWatchCacheInitialization RotateKubeletServerCertificate RuntimeClassInImageCriApi SELinuxMount
    SeparateCacheWatchRPC SeparateTaintEvictionController SizeBasedListCostEstimate StorageCapacityScoring
    StorageNamespaceIndex StreamingCollectionEncodingToJSON StreamingCollectionEncodingToProtobuf
    SystemdWatchdog UnauthenticatedHTTP2DOSMitigation UnlockWhileProcessingFIFO
    WatchCacheInitializationPostStartHook WatchListClient WatchListCompression WebhookRoundTripLoadBalancing";
/// Gates that are on by default from a release on.
const ENABLED_SINCE: [(Version, &str); 5] = [
    (
        Version::v1(33),
        "APIServerIdentity AdmissionWebhookMatchConditions AggregatedDiscoveryEndpoint
        AggregatedDiscoveryRemoveBetaType AllowParsingUserUIDFromCertAuth AllowServiceExternalIPs
        AnonymousAuthConfigurableEndpoints AnyVolumeDataSource AuthorizeNodeWithSelectors AuthorizeWithSelectors
        CRDValidationRatcheting CustomResourceFieldSelectors CustomResourceValidationExpressions
        DRAResourceClaimDeviceStatus DeclarativeValidation DisableNodeKubeProxyVersion InPlacePodVerticalScaling
        JobBackoffLimitPerIndex JobManagedBy JobPodReplacementPolicy JobSuccessPolicy
        MatchLabelKeysInPodAffinity MatchLabelKeysInPodTopologySpread MultiCIDRServiceAllocator
        NodeInclusionPolicyInPodTopologySpread NodeSwap OpenAPIEnums OrderedNamespaceDeletion PodDeletionCost
        PodLifecycleSleepAction PodLifecycleSleepActionAllowZero PodReadyToStartContainersCondition
        PodSchedulingReadiness PortForwardWebsockets ProcMountType RecoverVolumeExpansionFailure
        RecursiveReadOnlyMounts RelaxedDNSSearchValidation RelaxedEnvironmentVariableValidation
        RemoteRequestHeaderUID RetryGenerateName SELinuxChangePolicy SELinuxMountReadWriteOncePod
        ServerSideApply ServerSideFieldValidation ServiceAccountNodeAudienceRestriction ServiceAccountTokenJTI
        ServiceAccountTokenNodeBinding ServiceAccountTokenNodeBindingValidation ServiceAccountTokenPodNodeInfo
        SidecarContainers StatefulSetSemanticRevisionComparison StorageVersionHash
        StructuredAuthenticationConfiguration SupplementalGroupsPolicy TranslateStreamCloseWebsocketRequests
        UserNamespacesSupport ValidatingAdmissionPolicy",
    ),
    (
        Version::v1(34),
        "DRAAdminAccess DRAPrioritizedList DRASchedulerFilterTimeout DisableAllocatorDualWrite
        DynamicResourceAllocation ExternalServiceAccountTokenSigner
        MatchLabelKeysInPodTopologySpreadSelectorMerge PodLevelResources PodObservedGenerationTracking
        PreferSameTrafficDistribution PreventStaticPodAPIReferences
        StructuredAuthenticationConfigurationEgressSelector TokenRequestServiceAccountUIDValidation
        VolumeAttributesClass WatchList",
    ),
    (
        Version::v1(35),
        "AllowOverwriteTerminationGracePeriodSeconds AuthorizePodWebsocketUpgradeCreatePermission
        CSIServiceAccountTokenSecrets ClearingNominatedNodeNameAfterBinding ContainerRestartRules
        DeploymentReplicaSetTerminatingReplicas EnvFiles HPAConfigurableTolerance HostnameOverride ImageVolume
        MutableCSINodeAllocatableCount NominatedNodeNameForExpectation PodTopologyLabelsAdmission
        StructuredAuthenticationConfigurationJWKSMetrics",
    ),
    (
        Version::v1(36),
        "CRDObservedGenerationTracking ComponentFlagz ComponentStatusz ConstrainedImpersonation
        DRAConsumableCapacity DRADeviceBindingConditions DRADeviceTaints DRAExtendedResource
        DRAPartitionableDevices DRAResourceClaimGranularStatusAuthorization DeclarativeValidationBeta
        ExtendWebSocketsToKubelet GitRepoVolumeDriver InPlacePodLevelResourcesVerticalScaling
        InPlacePodVerticalScalingInitContainers MutablePodResourcesForSuspendedJobs
        MutableSchedulingDirectivesForSuspendedJobs MutatingAdmissionPolicy NodeDeclaredFeatures
        RelaxedServiceNameValidation ResourceHealthStatus ResourceHealthStatusMessage
        RestartAllContainersOnContainerExits ServiceCIDRStatusFieldWiping StrictIPCIDRValidation
        UnknownVersionInteroperabilityProxy",
    ),
    (
        Version::v1(37),
        "AllowUnsafeMalformedObjectDeletion ClusterTrustBundle ClusterTrustBundleProjection DRADeviceTaintRules
        ExcludeAdmissionWebhookVirtualResources HPAGeneration HPAScaleToZero ManifestBasedAdmissionControlConfig
        MaxUnavailableStatefulSet PersistentVolumeClaimUnusedSinceTime PodCertificateRequest
        PodLevelResourcesFixDefaulting StorageVersionMigrator",
    ),
];
/// Gates that are off by default in every release.
const DISABLED: &str = "APIServerWebhookAuthenticationToken AllAlpha AllBeta AllowDNSOnlyNodeCSR
    AllowInsecureKubeletCertificateSigningRequests AtomicWriteVolumeUserFields CBORServingAndStorage
    CSIVolumeHealth CompositePodGroup ContainerStopSignals CoordinatedLeaderElection
    CrossNamespaceVolumeDataSource DRADerivedAttributes DRADeviceCompatibilityGroups DRAFractionalCapacityRange
    DRAListTypeAttributes DRANodeAllocatableResources DRAOptionalNodeOperations DRAPartitionableDevicesType
    DRAResourcePoolStatus DRAWorkloadResourceClaims DeclarativeValidationTakeover EmptyDirVolumeMode
    EvictionRequestAPI GRPCContainerProbeTLS GangScheduling GenericWorkload H2CContainerProbe
    ImageVolumeWithDigest InPlacePodVerticalScalingExclusiveCPUs InPlacePodVerticalScalingExclusiveMemory
    InPlacePodVerticalScalingMemoryBackedVolumes InPlacePodVerticalScalingSchedulerPreemption KMSv1
    MutablePVNodeAffinity NodeLifecycleConditions PodGroupPreemptionPolicy PodLogsQuerySplitStreams
    ShardedListAndWatch StatefulSetRecreateStrategy StorageVersionAPI TaintTolerationComparisonOperators
    TopologyAwareWorkloadScheduling UserNamespacesHostNetworkSupport UserNamespacesPodSecurityStandards
    VolumeBindMountOptions VolumeLimitScaling WorkloadAwarePreemption WorkloadWithJob";
/// Gates of whole resources. Older releases have those only in alpha or beta versions, which Coracle does not serve.
const OF_RESOURCES: &str = "ClusterTrustBundle ClusterTrustBundleProjection DRADeviceTaintRules
    DynamicResourceAllocation MutatingAdmissionPolicy PodCertificateRequest StorageVersionMigrator
    VolumeAttributesClass";

/// Applies settings of the form `[kube:]Name=BOOL`, and records the unsupported ones. The last one for a gate counts.
pub(super) fn apply(
    settings: &[String],
    served: &mut ServedApis,
    unsupported: &mut Unsupported,
) -> Result<()> {
    let mut gates = std::collections::BTreeMap::new();
    for setting in settings.iter().map(|setting| setting.trim()).filter(|setting| !setting.is_empty()) {
        let parts = setting.strip_prefix("kube:").unwrap_or(setting).split_once('=');
        let parsed = parts.and_then(|(name, value)| Some((name.trim(), parse_bool(value.trim())?)));
        let (name, is_enabled) = parsed.with_context(|| {
            format!("invalid --feature-gates {setting:?}: expected NAME=true or NAME=false")
        })?;
        gates.insert(name, is_enabled);
    }
    for (name, is_enabled) in gates {
        if !affects_api(name) || default_of(name, served.version()) == Some(is_enabled) {
            continue;
        }
        let is_current = default_of(name, Version::CURRENT) == Some(is_enabled);
        if is_in(OF_RESOURCES, name) || !served.set_gate(name, is_enabled).unwrap_or(is_current) {
            unsupported.add("feature-gates", &format!("{name}={is_enabled}"));
        }
    }
    Ok(())
}

fn affects_api(name: &str) -> bool {
    !is_in(WITHOUT_EFFECT, name)
        && !OTHER_COMPONENTS.split_whitespace().any(|prefix| name.starts_with(prefix))
}

/// `None` for an unknown gate.
fn default_of(name: &str, version: Version) -> Option<bool> {
    let since = ENABLED_SINCE.iter().find(|(_, names)| is_in(names, name));
    since.map(|(since, _)| version >= *since).or_else(|| is_in(DISABLED, name).then_some(false))
}

fn is_in(list: &str, name: &str) -> bool {
    list.split_whitespace().any(|known| known == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_gates_that_can_be_honored() {
        let rows = [
            ("WatchList=true,kube:CBORServingAndStorage=false,AllAlpha=false", 37, true),
            ("KubeletInUserNamespace=true,BtreeWatchCache=false", 33, true),
            ("WatchList=false,WatchList=true", 37, true),
            ("MutatingAdmissionPolicy=true", 36, true),
            ("MutatingAdmissionPolicy=true", 35, false),
            ("WatchList=false", 37, false),
            ("CBORServingAndStorage=true", 37, false),
            ("ImageVolume=true,WatchList=true", 33, true),
            ("ImageVolume=false", 37, true),
            ("HostnameOverride=true", 33, false),
            ("EmptyDirVolumeMode=true", 37, false),
            ("AllBeta=true", 37, false),
            ("Unknown=false", 37, false),
            ("WatchList", 37, false),
        ];
        for (line, minor, is_accepted) in rows {
            let settings: Vec<String> = line.split(',').map(str::to_owned).collect();
            let mut unsupported = Unsupported::default();
            let outcome = apply(&settings, &mut ServedApis::new(Version::v1(minor)), &mut unsupported);
            assert_eq!(
                outcome.and_then(|()| unsupported.check(false)).is_ok(),
                is_accepted,
                "{line} in 1.{minor}"
            );
        }
    }

    #[test]
    fn defaults_cover_the_current_release() {
        assert_eq!(ENABLED_SINCE.last().map(|(since, _)| *since), Some(Version::CURRENT));
    }
}
