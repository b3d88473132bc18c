/** The service. Each provider exports one version of it for each kind of discovery. */
public interface Store {
    String BY_INTERFACE = "interface";
    String BY_APPLICATION = "application";

    /** Returns the provider's port. */
    int port();

    /** Adds an entry to the configuration center. Its value is its key. */
    void put(String key);
}
