import java.util.List;
import org.apache.dubbo.config.ProtocolConfig;
import org.apache.dubbo.config.ServiceConfig;

/** A provider. Its arguments are the ensemble's URL and its own port. */
public record DubboProvider(int port) implements Store {
    public static void main(String[] args) {
        var provider = new DubboProvider(Integer.parseInt(args[1]));
        var bootstrap = DubboApplication.configure("provider", args[0]);
        bootstrap.protocol(new ProtocolConfig("dubbo", provider.port()));
        for (String version : List.of(BY_INTERFACE, BY_APPLICATION)) {
            var service = new ServiceConfig<Store>();
            service.setInterface(Store.class);
            service.setVersion(version);
            service.setRef(provider);
            // Otherwise, a new provider receives fewer calls for ten minutes.
            service.setWarmup(0);
            bootstrap.service(service);
        }
        bootstrap.start();
        System.out.println("The provider has started");
        bootstrap.await();
    }

    @Override
    public void put(String key) {
        DubboApplication.publish(DubboApplication.LOAD_GROUP, key, key);
    }
}
