import org.apache.dubbo.common.config.configcenter.DynamicConfiguration;
import org.apache.dubbo.config.ApplicationConfig;
import org.apache.dubbo.config.ConfigCenterConfig;
import org.apache.dubbo.config.MetadataReportConfig;
import org.apache.dubbo.config.RegistryConfig;
import org.apache.dubbo.config.bootstrap.DubboBootstrap;

/** What the providers and the consumer share. */
final class DubboApplication {
    /** The group of the load's entries in the configuration center. */
    static final String LOAD_GROUP = "load";

    private DubboApplication() {}

    /** Uses one ensemble as the registry, the configuration center and the metadata center. */
    static DubboBootstrap configure(String name, String ensemble) {
        var application = new ApplicationConfig(name);
        application.setLogger("slf4j");
        application.setQosEnable(false);
        // The consumer must get metadata from the ensemble, and not from a provider or a file.
        application.setMetadataType("remote");
        application.setEnableFileCache(false);
        var center = new ConfigCenterConfig();
        center.setAddress(ensemble);
        return DubboBootstrap.getInstance()
                .application(application)
                .registry(new RegistryConfig(ensemble))
                .configCenter(center)
                .metadataReport(new MetadataReportConfig(ensemble));
    }

    static DynamicConfiguration configurationCenter() {
        var environment = DubboBootstrap.getInstance().getApplicationModel().modelEnvironment();
        return environment.getDynamicConfiguration().orElseThrow();
    }

    static void publish(String group, String key, String value) {
        boolean published = configurationCenter().publishConfig(key, group, value);
        if (!published) {
            throw new IllegalStateException("could not publish " + key);
        }
    }
}
