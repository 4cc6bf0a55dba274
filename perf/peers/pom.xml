<?xml version="1.0" encoding="UTF-8"?>
<!-- Launchers and load generators for `seriatim-perf peers`. One profile per system, because their dependencies conflict. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>seriatim</groupId>
  <artifactId>peers</artifactId>
  <version>1</version>

  <properties>
    <maven.compiler.release>25</maven.compiler.release>
    <project.build.sourceEncoding>UTF-8</project.build.sourceEncoding>
    <!-- Only CI sets this, so that a newer compiler's warning does not stop a user. -->
    <strict>false</strict>
    <lints>all</lints>
    <output>${project.basedir}/target</output>
    <tephra.version>0.16.1</tephra.version>
    <omid.version>1.1.3</omid.version>
    <hadoop.version>3.5.0</hadoop.version>
    <slf4j.version>2.0.20</slf4j.version>
  </properties>

  <dependencies>
    <!-- Latencies, recorded as on the Rust side. -->
    <dependency>
      <groupId>org.hdrhistogram</groupId>
      <artifactId>HdrHistogram</artifactId>
      <version>2.2.2</version>
    </dependency>
    <!-- Logs go to standard error, because standard output carries the results. -->
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
      <version>${slf4j.version}</version>
    </dependency>
  </dependencies>

  <build>
    <directory>${output}</directory>
    <sourceDirectory>src</sourceDirectory>
    <defaultGoal>compiler:compile dependency:copy-dependencies</defaultGoal>
    <plugins>
      <plugin>
        <artifactId>maven-compiler-plugin</artifactId>
        <version>3.16.0</version>
        <configuration>
          <includes>
            <include>**/Round.java</include>
            <include>**/${system}*.java</include>
          </includes>
          <showWarnings>true</showWarnings>
          <failOnWarning>${strict}</failOnWarning>
          <compilerArgs>
            <arg>-Xlint:${lints}</arg>
          </compilerArgs>
        </configuration>
      </plugin>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.11.0</version>
      </plugin>
    </plugins>
  </build>

  <profiles>
    <profile>
      <id>tephra</id>
      <properties>
        <system>Tephra</system>
      </properties>
      <dependencies>
        <dependency>
          <groupId>org.apache.tephra</groupId>
          <artifactId>tephra-core</artifactId>
          <version>${tephra.version}</version>
          <exclusions>
            <exclusion>
              <groupId>ch.qos.logback</groupId>
              <artifactId>*</artifactId>
            </exclusion>
          </exclusions>
        </dependency>
        <!-- Tephra's configuration and log records are Hadoop types. The shaded build leaves Tephra its old Guava. -->
        <dependency>
          <groupId>org.apache.hadoop</groupId>
          <artifactId>hadoop-client-api</artifactId>
          <version>${hadoop.version}</version>
        </dependency>
        <dependency>
          <groupId>org.apache.hadoop</groupId>
          <artifactId>hadoop-client-runtime</artifactId>
          <version>${hadoop.version}</version>
        </dependency>
      </dependencies>
    </profile>

    <profile>
      <id>omid</id>
      <properties>
        <system>Omid</system>
        <!-- Omid's shaded Guava names an annotation that no jar has. The check concerns only such foreign class files. -->
        <lints>all,-classfile</lints>
      </properties>
      <dependencies>
        <dependency>
          <groupId>org.apache.omid</groupId>
          <artifactId>omid-tso-server</artifactId>
          <version>${omid.version}</version>
          <exclusions>
            <!-- The null commit table needs no HBase. -->
            <exclusion>
              <groupId>org.apache.hbase</groupId>
              <artifactId>*</artifactId>
            </exclusion>
            <exclusion>
              <groupId>org.apache.logging.log4j</groupId>
              <artifactId>*</artifactId>
            </exclusion>
          </exclusions>
        </dependency>
      </dependencies>
    </profile>

    <!-- The tools of `.ci/java-lint`. -->
    <profile>
      <id>lint</id>
      <dependencies>
        <dependency>
          <groupId>com.google.googlejavaformat</groupId>
          <artifactId>google-java-format</artifactId>
          <version>2.0.0</version>
          <classifier>all-deps</classifier>
        </dependency>
        <dependency>
          <groupId>com.puppycrawl.tools</groupId>
          <artifactId>checkstyle</artifactId>
          <version>14.4.0</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
</project>
